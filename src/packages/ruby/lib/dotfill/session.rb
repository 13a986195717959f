# frozen_string_literal: true

require "json"

module Dotfill
  # A running `dotfill adapter`. See `dotfill guide adapters`.
  class Session
    PROTOCOL = 1

    def self.open(path, history_tables)
      words = [Dotfill.binary, "adapter", "--json", "--db=#{path}", *Dotfill.flags]
      IO.popen(words, "r+", external_encoding: "UTF-8") { |pipe| yield new(pipe, history_tables) }
    end

    def initialize(pipe, history_tables)
      @pipe = pipe
      @ready = ask(:hello, protocol: PROTOCOL, history_tables: history_tables)
    end

    # The query by which a connection describes itself.
    def describe = @ready["describe"]

    # Whether the database has only Active Record's tables, so that no application can be using it.
    def new_database? = @ready["is_new"]

    def ask(request, **members)
      answer = JSON.parse(exchange(JSON.generate({ request: request, **members })) || "{}")
      return answer unless answer.fetch("answer", "failed") == "failed"

      reason = answer["reason"] || "the program ended without an answer; repeat the command"
      raise Error.new("dotfill: #{reason}", answer["exit_code"] || 1)
    end

    private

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
