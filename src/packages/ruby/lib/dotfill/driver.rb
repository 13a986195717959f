# frozen_string_literal: true

module Dotfill
  # Extends one SQLite3::Database. Active Record's own methods change with each version, but all of them end here.
  module Driver
    # The attempt that gets this connection's statements, if there is one.
    attr_accessor :dotfill_attempt

    def prepare(sql, *rest)
      return super unless dotfill_attempt

      statement = Statement.new(dotfill_attempt, sql)
      return statement unless block_given?

      begin
        yield statement
      ensure
        statement.close
      end
    end

    %i[execute_batch execute_batch2 last_insert_row_id].each do |name|
      define_method(name) do |*arguments, &block|
        attempt = dotfill_attempt
        return super(*arguments, &block) unless attempt

        attempt.leave(name == :last_insert_row_id ? "it needs the id of a new row" : "it runs a batch of statements")
        attempt.unobserved { super(*arguments, &block) }
      end
    end

    %i[changes total_changes].each do |name|
      define_method(name) do
        # What Active Record makes of the count is a Count.
        dotfill_attempt&.leave("it counts changed rows") unless caller(1, 1).first.include?("/active_record/")
        super()
      end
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

    # Active Record 6 asks before it binds, and reads the array only after it has the rows.
    def columns
      @is_bound ? real.columns : @columns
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
      @real ||= @attempt.statement(@sql, @values).tap { |statement| @columns.replace(statement.columns) }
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
