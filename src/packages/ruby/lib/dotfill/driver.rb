# frozen_string_literal: true

module Dotfill
  # Extends one SQLite3::Database. Active Record's own methods change with each version, but all of them end here.
  module Driver
    # The attempt that gets this connection's statements, if there is one.
    attr_accessor :dotfill_attempt

    def prepare(sql, *rest)
      unless dotfill_attempt&.intercepts?(sql)
        dotfill_attempt&.watch(sql)
        return super
      end

      statement = Statement.new(dotfill_attempt, sql)
      return statement unless block_given?

      begin
        yield statement
      ensure
        statement.close
      end
    end

    %i[execute_batch execute_batch2].each do |name|
      define_method(name) do |sql, *rest, &block|
        attempt = dotfill_attempt
        return super(sql, *rest, &block) unless attempt

        # Active Record ignores the result of a batch.
        if caller(1, 1).first.include?("/active_record/")
          dotfill_split(sql).each { |statement| prepare(statement, &:to_a) }
          return []
        end
        attempt.leave("it runs a batch of statements", :one_statement)
        attempt.watch(sql)
        attempt.unobserved { super(sql, *rest, &block) }
      end
    end

    def last_insert_row_id
      dotfill_attempt&.leave("it needs the id of a new row", :ignore_result)
      super
    end

    %i[changes total_changes].each do |name|
      define_method(name) do
        # What Active Record makes of the count is a Count.
        if dotfill_attempt&.online? && !caller(1, 1).first.include?("/active_record/")
          dotfill_attempt.leave("it counts changed rows", :ignore_result)
        end
        super()
      end
    end

    private

    # A semicolon may also be part of a text or of a trigger.
    def dotfill_split(sql)
      statements = sql.each_line(";").with_object([+""]) do |piece, found|
        found << +"" if complete?(found.last << piece)
      end
      statements.grep_v(%r{\A(?>[\s;]+|/\*.*?\*/|--[^\n]*)*\z}m)
    end
  end

  # Takes the place of a SQLite3::Statement. It is offered once its parameters are known and a result is asked for.
  class Statement
    def initialize(attempt, sql)
      @attempt = attempt
      @sql = sql
      @columns = []
      @values = []
      @is_bound = !sql.b.match?(/[?:@$]/)
    end

    def bind_params(*values)
      @values = values.flatten
      @is_bound = true
    end

    def bind_param(key, value)
      @values << { key => value }
      @is_bound = true
    end

    def execute(*values, &block)
      reset!
      bind_params(*values) unless values.empty?
      real.execute(&block)
    end

    def execute!(*values, &block)
      reset!
      bind_params(*values) unless values.empty?
      real.execute!(&block)
    end

    # Before version 8, Active Record asks before it binds, and reads the array only after it has the rows.
    def columns
      @is_bound && @columns.empty? ? real.columns : @columns
    end

    def reset!
      @real.close if @real && !@real.closed?
      @real = nil
      self
    end

    def close
      @is_closed = true
      reset!
    end

    def closed? = @is_closed == true

    def to_a = real.to_a

    def method_missing(name, *arguments, &block)
      real.public_send(name, *arguments, &block)
    end

    def respond_to_missing?(name, _)
      SQLite3::Statement.method_defined?(name)
    end

    private

    def real
      @real ||= @attempt.statement(@sql, @values).tap do |statement|
        # Active Record freezes the array.
        @columns = @columns.frozen? ? statement.columns.dup : @columns.replace(statement.columns)
      end
    end
  end

  # The number of rows that a held write will change. Using it makes the migration continue on its own connection,
  # where the write then runs and gives the true number.
  class Count < BasicObject
    def initialize(&count)
      @count = count
    end

    # A migration prints the result of each of its methods if that is an integer.
    def is_a?(type)
      !::Kernel.caller(1, 1).first.include?("/active_record/migration.rb") && @count.call.is_a?(type)
    end

    def tap
      yield self
      self
    end

    def ==(other) = @count.call == other

    def !=(other) = @count.call != other

    def equal?(other) = @count.call.equal?(other)

    def method_missing(name, *arguments, &block)
      @count.call.public_send(name, *arguments, &block)
    end

    def respond_to_missing?(name, _) = 0.respond_to?(name)

    def respond_to?(name, *) = 0.respond_to?(name)
  end
end
