# frozen_string_literal: true

require "dotfill/direct"
require "dotfill/driver"

module Dotfill
  # One migration in one direction. It begins online, and continues on the connection if dotfill says so.
  #
  # Active Record opens its transaction as usual, but the BEGIN is put off until something runs on the connection.
  class Attempt
    NOTHING = "SELECT 1 WHERE 0"
    # Active Record's statements for a transaction. Query log tags add a comment before or after each.
    CONTROL = %r{\A(?>/\*.*?\*/ )?(begin|commit|rollback)(?: \w+)? transaction(?> /\*.*?\*/)?\z}im
    SAVEPOINT = %r{\A(?>/\*.*?\*/ )?(rollback to|release) savepoint}im

    # A statement that has not run yet. `changes` is set if it runs on the connection after all.
    Held = Struct.new(:sql, :parameters, :changes)

    # What messages call the part of the migration that is running.
    attr_accessor :operation
    # Whether the statements' errors or counts may be used in a way that a Count does not show.
    attr_accessor :needs_results
    # An error that the migration must not rescue. Each later statement raises it again.
    attr_accessor :failure
    # Whether the block of Dotfill.each is running.
    attr_reader :looping
    # Whether code runs after the commit, which may need the write lock.
    attr_accessor :has_callbacks
    attr_reader :session, :driver, :step

    def initialize(session, driver, step)
      @session = session
      @driver = driver.extend(Driver)
      @step = step
      @held = []
      @direct = Direct.new
    end

    def online? = @state == :online

    # Runs the block, in which Active Record opens and ends its transaction.
    def observe
      @state = :starting
      @driver.dotfill_attempt = self
      yield
    ensure
      @driver.dotfill_attempt = @state = nil
    end

    # Runs the migration's code, with the connection's statements going to dotfill. If that code has run earlier in
    # this command, the block gets its statements, and runs them instead.
    def rehearse(offline:, autocommits:)
      run("COMMIT") if @driver.transaction_active? && !@is_put_off
      begin_transaction if @session.keeps_lock
      facts = { position: step.position, offline: offline, locked: @driver.transaction_active? }
      facts.update(runs_once: step.runs_once?, autocommits: autocommits)
      answer = ask(:begin, migration: step.name, connection: description, recorded_if: step.recorded_if, **facts)
      @state = :online
      continue_directly(answer) unless answer["online"]
      yield answer["statements"]
    rescue StandardError
      raise @failure if @failure

      ask(:abandon) if online?
      raise
    ensure
      @state = :ending
    end

    def ask(request, **members)
      raise @failure if @failure

      release = proc { run("COMMIT") if @driver.transaction_active? }
      answer = @session.ask(request, **members, &release)
      while answer["answer"] == "revisit"
        answer = @session.ask(:next, **@session.loops.fetch(answer["key"]).revisit(self, answer), &release)
      end
      answer
    rescue Again, Error => e
      raise @failure = e
    end

    # Whether each execution of a statement has to go through #statement.
    def intercepts?(sql) = @state != :direct || @failure || @direct.limited? || CONTROL.match?(sql.b)

    # Precedes a statement that runs on the connection.
    def watch(sql)
      return unless @state == :direct
      raise @failure if @failure

      check_limit
      report = @direct.report_of(sql)
      answer = ask(:watch, sql: report, in_transaction: @driver.transaction_active?) if report
      answer&.fetch("first", [])&.each { |first| run(first) }
    end

    def unobserved
      observer = @driver.dotfill_attempt
      @driver.dotfill_attempt = nil
      yield
    ensure
      @driver.dotfill_attempt = observer
    end

    # Returns the driver's statement that runs for `sql`.
    def statement(sql, values)
      instead = control(sql) || (offer(sql, values) if online?)
      watch(sql) unless instead
      unobserved { instead ? @driver.prepare(instead) : bound(sql, values) }
    end

    # Runs a block that returns a count of changed rows.
    def counting
      before = @held.size
      count = yield
      return count unless online? && @held.size > before

      held = @held.last
      Count.new do
        leave("it uses the number of rows that a write has changed", :ignore_result)
        held.changes || raise(Error, "dotfill: #{step.name} has run online, so that number of rows is not known")
      end
    end

    # Returns whether dotfill applies the migration. If not, Active Record has to record it itself.
    def commit
      raise @failure if @failure

      if online?
        history = { history: [step.history], recorded_if: step.recorded_if }
        answer = ask(step.is_last ? :commit : :hold, connection: description, **history)
        answer["answer"] == "direct" ? continue_directly(answer) : answer["settings"].each { |sql| run(sql) }
      end
      check_limit
      @session.first_replayed = nil
      online?.tap { @state = :ending }
    end

    # Continues on the connection, for a reason that dotfill cannot see.
    def leave(reason, remedy = :separate)
      continue_directly(ask(:leave, reason: [operation, reason].compact.join(": "), remedy: remedy)) if online?
    end

    def continue_directly(answer)
      warn("dotfill: #{answer["warning"]}") if answer["warning"]
      begin_transaction
      waiting = @held
      stop_offering(answer["limit"]) if online?
      watch("")
      replay(answer["replay"]) if answer["replay"]
      waiting.each do |held|
        check_limit
        run(held.sql, held.parameters)
        held.changes = unobserved { @driver.changes }
      end
    rescue StandardError => e
      raise @failure = e
    end

    def stop_offering(limit = nil)
      @state = :direct
      @held = []
      @direct = Direct.new(limit)
    end

    # Continues online after a loop.
    def resume_offering
      @state = :online
    end

    # Lets the block of Dotfill.each use the connection. `direct` knows which of its statements dotfill has heard.
    def in_loop(direct)
      before = [@state, @direct, @looping]
      @state = :direct
      @direct = direct
      @looping = true
      yield
    ensure
      @state, @direct, @looping = before
    end

    def run(sql, values = [])
      statement = unobserved { bound(sql, values) }
      statement.to_a
    ensure
      statement&.close
    end

    def description
      run(@session.describe)
    rescue SQLite3::SQLException
      nil
    end

    private

    # Runs the statements of the migrations that have waited for this one.
    def replay(earlier)
      @session.first_replayed = earlier["position"]
      earlier["statements"].each do |sql|
        check_limit
        run(sql)
      end
    end

    def check_limit
      reason = @direct.overdue(in_transaction: @driver.transaction_active?)
      raise @failure = Error.new("dotfill: #{reason}", Direct::BLOCKED) if reason
    end

    # Returns what runs for Active Record's control of a transaction, which may not be open.
    def control(sql)
      return NOTHING if @failure && SAVEPOINT.match?(sql.b)
      return unless (verb = sql.b[CONTROL, 1]&.downcase)

      @is_put_off ||= @state == :starting
      return NOTHING if @state == :starting
      return finish(verb, sql) if @state == :ending || (@failure && verb == "rollback")

      # The migration's own code ends the transaction, so the held statements have to run first.
      leave("it controls the transaction", :transaction_control)
      @is_put_off = false
      nil
    end

    # Ends the migration's transaction. If the next migration needs the lock, it begins that one's at once.
    def finish(verb, sql)
      return verb == "begin" ? sql : NOTHING unless @driver.transaction_active?

      continues = verb == "commit" ? !step.is_last && !has_callbacks : @failure.is_a?(Again)
      return sql unless @state == :ending && continues && @session.keeps_lock

      # A checkpoint would run in between, without the lock.
      pages = run("PRAGMA wal_autocheckpoint").first.first
      run("PRAGMA wal_autocheckpoint = 0")
      unobserved { @driver.execute_batch2("#{verb}; BEGIN IMMEDIATE; PRAGMA wal_autocheckpoint = #{pages}") }
      NOTHING
    end

    def offer(sql, values)
      unless (text = utf8(sql))
        leave("a statement is not in UTF-8")
        return
      end

      facts = { operation: operation, in_transaction: true, needs_result: needs_results == true }
      answer = ask(:offer, sql: text, parameters: encode(values), **facts)
      case answer["answer"]
      when "held" then @held << Held.new(sql, values)
      when "error" then raise SQLite3::SQLException, answer["message"]
      when "direct" then continue_directly(answer)
      when "run" then begin_transaction if answer["reads_rows"]
      end
      answer["answer"] == "held" ? NOTHING : answer["sql"]
    end

    def begin_transaction
      run("BEGIN IMMEDIATE") if @is_put_off && !@driver.transaction_active?
    end

    def bound(sql, values)
      @driver.prepare(sql).tap { |statement| statement.bind_params(*values) }
    end

    def encode(values)
      named = values.first
      return values.map { |value| encode_value(value) } unless values.size == 1 && named.is_a?(Hash)

      named.to_h { |name, value| [name.to_s.delete_prefix(":"), encode_value(value)] }
    end

    # An array is no value, so the connection gets the statement.
    def encode_value(value)
      case value
      when nil then nil
      when Integer then { integer: value.to_s }
      when Float then { real: value.to_s }
      when String then blob?(value) ? { blob: value.unpack1("H*") } : utf8(value) || []
      else []
      end
    end

    def blob?(value) = value.is_a?(SQLite3::Blob) || value.encoding == Encoding::BINARY

    def utf8(text)
      text = text.encoding == Encoding::BINARY ? text.dup.force_encoding("UTF-8") : text.encode("UTF-8")
      text if text.valid_encoding?
    rescue EncodingError
      nil
    end
  end
end
