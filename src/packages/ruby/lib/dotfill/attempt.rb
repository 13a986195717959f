# frozen_string_literal: true

require "dotfill/driver"

module Dotfill
  # One migration in one direction. It begins online, and continues on the connection if dotfill says so.
  #
  # Active Record opens its transaction as usual, but the BEGIN is put off until something runs on the connection.
  class Attempt
    NOTHING = "SELECT 1 WHERE 0"
    # Active Record's statements for a transaction. Query log tags add a comment before or after each.
    CONTROL = %r{\A(?>/\*.*?\*/ )?(begin|commit|rollback)(?: \w+)? transaction(?> /\*.*?\*/)?\z}im

    # A statement that has not run yet. `changes` is set if it runs on the connection after all.
    Held = Struct.new(:sql, :parameters, :changes)

    # What messages call the part of the migration that is running.
    attr_accessor :operation
    # Whether the statements' errors or counts may be used in a way that a Count does not show.
    attr_accessor :needs_results

    def initialize(session, driver, name)
      @session = session
      @driver = driver.extend(Driver)
      @name = name
      @held = []
    end

    # Runs the block with the connection's statements going to dotfill.
    def observe(offline:)
      answer = @session.ask(:begin, migration: @name, connection: description, offline: offline)
      @is_online = answer["online"]
      warn("dotfill: #{answer["warning"]}") if answer["warning"]
      @driver.dotfill_attempt = self if @is_online
      yield
    rescue StandardError
      @session.ask(:abandon) if @is_online
      raise
    ensure
      @is_online = false
      @driver.dotfill_attempt = nil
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
      instead = control(sql) || (offer(sql, values) if @is_online)
      unobserved { instead ? @driver.prepare(instead) : bound(sql, values) }
    end

    # Runs a block that returns a count of changed rows.
    def counting
      before = @held.size
      count = yield
      return count unless @is_online && @held.size > before

      held = @held.last
      Count.new do
        leave("it uses the number of rows that a write has changed")
        held.changes || raise(Error, "dotfill: #{@name} has run online, so that number of rows is not known")
      end
    end

    # Returns whether the migration has taken effect. If not, Active Record has to record it itself.
    def commit(history, recorded_if)
      raise @failure if @failure
      return false unless @is_online

      @is_online = false
      run("ROLLBACK") if @driver.transaction_active?
      answer = @session.ask(:commit, history: [history], recorded_if: recorded_if, connection: description)
      answer["answer"] == "done" ? answer["settings"].each { |sql| run(sql) } : continue_directly(answer)
      answer["answer"] == "done"
    end

    # Continues on the connection, for a reason that dotfill cannot see.
    def leave(reason)
      continue_directly(@session.ask(:leave, reason: [operation, reason].compact.join(": "))) if @is_online
    end

    private

    # Returns NOTHING for Active Record's control of a transaction that is not open.
    def control(sql)
      verb = sql.b[CONTROL, 1]&.downcase
      if verb == "begin" && @is_online && !@is_put_off
        @is_put_off = true
        NOTHING
      elsif verb && verb != "begin" && @is_put_off
        @is_put_off = false
        @driver.transaction_active? ? sql : NOTHING
      end
    end

    def offer(sql, values)
      return leave("a statement is not in UTF-8") unless (text = utf8(sql))

      facts = { operation: operation, in_transaction: true, needs_result: needs_results == true }
      answer = @session.ask(:offer, sql: text, parameters: encode(values), **facts)
      case answer["answer"]
      when "held" then @held << Held.new(sql, values)
      when "error" then raise SQLite3::SQLException, answer["message"]
      when "direct" then continue_directly(answer)
      when "run" then begin_transaction if answer["reads_rows"]
      end
      answer["answer"] == "held" ? NOTHING : answer["sql"]
    end

    def continue_directly(answer)
      warn("dotfill: #{answer["warning"]}") if answer["warning"]
      @is_online = false
      begin_transaction
      @held.each do |held|
        run(held.sql, held.parameters)
        held.changes = unobserved { @driver.changes }
      end
    rescue StandardError => e
      # This is raised at a later statement than the one that has failed, where the migration must not rescue it.
      @failure = e
      raise
    end

    def begin_transaction
      run("BEGIN IMMEDIATE") if @is_put_off && !@driver.transaction_active?
    end

    def bound(sql, values)
      @driver.prepare(sql).tap { |statement| statement.bind_params(*values) }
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
