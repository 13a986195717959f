# frozen_string_literal: true

require "fileutils"
require "json"

module Dotfill
  # Active Record has to repeat the migrations from `position`. None of them has changed anything.
  class Again < Exception # rubocop:disable Lint/InheritException -- a migration's `rescue` must not see it
    attr_reader :position, :settings

    def initialize(answer)
      super("dotfill starts this migration again")
      @position, @settings = answer.values_at("position", "settings")
    end
  end

  # A running `dotfill adapter`. See `dotfill guide protocol`.
  class Session
    PROTOCOL = 2
    # How often the journal mode is tried, 20 ms apart, while other connections close.
    CLOSING_TRIES = 100

    # The position of the first migration that is rehearsed and has not taken effect.
    attr_reader :first_held
    # The position of the first migration that only takes effect if the current one succeeds.
    attr_accessor :first_replayed
    # Whether the next migration has to take the write lock as soon as it would without dotfill.
    attr_reader :keeps_lock
    # Each Loop that has stayed open, and whose block dotfill may have called again.
    attr_reader :loops

    def self.open(path, hello, connection)
      greeted = nil
      start(path, Dotfill.flags) { |session| yield greeted = session.greet(hello) }
    ensure
      greeted&.restore_journal(connection)
    end

    # No other command migrates the database during the block. The same thread may enter it again.
    def self.in_turn(path)
      taken = Thread.current.thread_variable_get(:dotfill_turns) || []
      return yield if !path || taken.include?([Process.pid, path])

      # This process runs no migration, so it needs no workers.
      start(path, Dotfill.flags.grep_v(/\A--functions=/)) do |session|
        session.ask(:turn, waits: true)
        Thread.current.thread_variable_set(:dotfill_turns, [*taken, [Process.pid, path]])
        yield
      ensure
        Thread.current.thread_variable_set(:dotfill_turns, taken)
      end
    end

    def self.start(path, flags)
      words = [Dotfill.binary, "adapter", "--json", "--db=#{path}", *flags]
      IO.popen(words, "r+", external_encoding: "UTF-8") do |pipe|
        session = new(pipe)
        has_failed = true
        yield(session).tap { has_failed = false }
      ensure
        session&.finish(has_failed)
      end
    end
    private_class_method :start

    def initialize(pipe)
      @pipe = pipe
      @loops = []
    end

    def greet(hello)
      @ready = ask(:hello, protocol: PROTOCOL, **hello)
      self
    end

    # Ends the program, which then says how the migrations have run.
    def finish(has_failed)
      $stdout.flush
      @pipe.puts(JSON.generate({ request: :finish, has_failed: has_failed }))
    rescue IOError, Errno::EPIPE
      # The program has ended already.
    end

    # The query by which a connection describes itself.
    def describe = @ready["describe"]

    # Whether the database has only Active Record's tables, so that no application can be using it.
    def new_database? = @ready["is_new"]

    # Ends WAL mode if dotfill has begun it. Only the last open connection can do that.
    def restore_journal(connection)
      note = @ready["journal_note"].to_s
      return unless File.exist?(note)

      CLOSING_TRIES.times do
        return FileUtils.rm_f(note) if connection.select_value("PRAGMA main.journal_mode = DELETE") != "wal"
      rescue ActiveRecord::ActiveRecordError
        sleep 0.02
      end
      warn "dotfill: the database stays in WAL mode until a later command finds it unused; " \
           "to keep that mode, delete #{note}"
    end

    # The block commits the connection's transaction, when dotfill needs the write lock.
    def ask(request, **members, &release)
      answer = JSON.parse(exchange(JSON.generate({ request: request, **members })) || "{}")
      @first_held = answer.fetch("first_held", 0)
      @keeps_lock = answer["keeps_lock"]
      raise Again, answer if answer["answer"] == "again"

      if answer["answer"] == "release"
        release&.call
        return ask(:released, &release)
      end
      return answer unless answer.fetch("answer", "failed") == "failed"

      reason = answer["reason"] || "the program ended without an answer; repeat the command"
      raise Error.new("dotfill: #{reason}", answer["exit_code"] || exit_status)
    end

    private

    # Waits for a program that has ended without an answer.
    def exit_status
      @pipe.close
      status = Process.last_status&.exitstatus
      status&.positive? ? status : 1
    end

    def exchange(line)
      begin
        @pipe.puts(line)
      rescue Errno::EPIPE
        # The program has ended, and its last line says why.
      end
      @pipe.gets
    rescue SignalException
      # dotfill saves its progress, and the next command continues from there.
      Process.kill(:TERM, @pipe.pid)
      raise
    end
  end
end
