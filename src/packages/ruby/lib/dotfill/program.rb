# frozen_string_literal: true

# Runs Active Record's migrations online on SQLite. See `dotfill guide frameworks`.
module Dotfill
  # dotfill has failed, or has stopped before the migration took effect.
  class Error < StandardError
    # The exit code that `dotfill run` would have.
    attr_reader :exit_code

    def initialize(message, exit_code = 1)
      super(message)
      @exit_code = exit_code
    end
  end

  class << self
    # Flags of `dotfill run`, such as `{ rows_per_second: 5000, max_lock: "1s" }`.
    attr_writer :options

    def options
      @options ||= {}
    end

    # The path of the program that was installed with this gem, or else its name.
    def binary
      packed = File.expand_path("../../libexec/dotfill", __dir__)
      File.file?(packed) ? packed : "dotfill"
    end

    # The words for `options`. `true` gives the bare flag, `false` and `nil` leave it out, and an array repeats it.
    def flags
      options.flat_map do |name, values|
        flag = "--#{name.to_s.tr("_", "-")}"
        Array(values).select(&:itself).map { |value| value == true ? flag : "#{flag}=#{value}" }
      end
    end
  end
end
