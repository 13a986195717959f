# frozen_string_literal: true

require "set"

module Dotfill
  # A migration on Active Record's own connection: its limit on the lock, and the statements that dotfill must hear.
  class Direct
    # The exit code for a lock that is too long.
    BLOCKED = 6
    CHANGES_SCHEMA = %r{\A\s*(?>/\*.*?\*/ )?(create|alter|drop|pragma)}im
    VALUES = /\b[xX]'\w*'|(?:'[^']*')+|\b\d+\b/
    SHAPES_MAX = 10_000
    REPORT_LENGTH_MAX = 1_000_000

    def initialize(limit = nil)
      @limit = limit
      @began = now
      @shapes = Set.new
    end

    def limited? = !@limit.nil?

    # The reason to fail, if the transaction has lasted too long.
    def overdue(in_transaction:)
      return unless @limit

      @began = now unless in_transaction
      @limit["reason"] if now - @began > @limit["ms"]
    end

    # What to tell dotfill of a statement; nothing if it only differs from an earlier one in its values.
    def report_of(sql)
      return if @shapes.include?(sql)

      text = sql.dup.force_encoding("UTF-8").scrub
      return if @shapes.include?(shape = text.gsub(VALUES, "0"))

      CHANGES_SCHEMA.match?(text) || @shapes.size > SHAPES_MAX ? @shapes.clear : @shapes << sql << shape
      text.size <= REPORT_LENGTH_MAX ? text : shape[0, REPORT_LENGTH_MAX]
    end

    private

    def now = Process.clock_gettime(Process::CLOCK_MONOTONIC, :millisecond)
  end
end
