# frozen_string_literal: true

require "dotfill/direct"

# A loop over records that runs in batches. See `dotfill guide loops`.
module Dotfill
  # The attempt that this thread is running.
  def self.attempt = Thread.current.thread_variable_get(:dotfill_attempt)

  # Yields each record of a model or a relation. In a migration on SQLite, that happens in batches.
  #
  # Every batch is committed; after a failure, the same command continues. With `repeatable`, rows that the application
  # writes behind the loop are visited again.
  def self.each(scope, repeatable: false, &block)
    relation = scope.all
    raise ArgumentError, "Dotfill.each needs a block" unless block

    relation.klass.connection_pool.with_connection do |connection|
      Loop.new(attempt, connection, relation, block).run(repeatable)
    end
    nil
  end

  # Runs the batches of one Dotfill.each, which dotfill chooses.
  class Loop
    EXAMPLE = "Dotfill.each(Model.all) { |record| .. }"

    def initialize(attempt, connection, relation, block)
      @attempt = attempt
      @connection = connection
      @relation = relation
      @block = block
      @direct = Direct.new
    end

    def run(repeatable)
      return run_plainly unless @attempt && !@attempt.looping && @connection.raw_connection.equal?(@attempt.driver)

      @connection.enable_lazy_transactions!
      # The block has to find Active Record inside a transaction, also after disable_ddl_transaction!.
      @connection.transaction do
        @connection.materialize_transactions
        facts = { repeatable: repeatable, recorded_if: @attempt.step.recorded_if, connection: @attempt.description }
        answer = @attempt.ask(:each, **query, **facts, revisits: true, key: @attempt.session.loops.size)
        next run_batches(answer) unless answer["answer"] == "direct"

        @attempt.continue_directly(answer)
        run_plainly
      end
    end

    # Runs a batch after Dotfill.each has returned. `attempt` may be that of a later migration or loop.
    def revisit(attempt, batch)
      forget_columns unless @revisited || attempt.looping
      @revisited = !attempt.looping
      @attempt = attempt
      later = read_variables
      assign(@variables)
      looping { run_batch(batch) }.tap { forget_columns if batch["is_last"] }
    ensure
      assign(later) if later
    end

    private

    # The variables around the block. The migration may give them other values for its next loop.
    def read_variables
      scope = @block.binding
      scope.local_variables.to_h { |name| [name, scope.local_variable_get(name)] }
    rescue ArgumentError
      # A block such as `&:save!` has none.
      {}
    end

    def assign(variables) = variables.each { |name, value| @block.binding.local_variable_set(name, value) }

    # The text of the query includes its parameters.
    def query
      { table: @relation.table_name, sql: @relation.to_sql.presence, parameters: [], has_default_order: default_order? }
    end

    # The rehearsed statements after the loop have told Active Record of a schema that does not exist yet.
    def forget_columns
      @connection.schema_cache.clear!
      @relation.klass.reset_column_information
    end

    def default_order? = @relation.order_values == @relation.klass.default_scoped.order_values

    # `find_each` saves memory, but it needs the key, and replaces the order.
    def run_plainly
      is_simple = @relation.values.slice(:select, :group, :limit, :offset).values.all?(&:blank?) && default_order?
      is_simple && @relation.primary_key ? @relation.find_each(&@block) : @relation.each(&@block)
    end

    def run_batches(answer)
      @attempt.stop_offering
      looping do
        # A loop whose last batch has found a missed write begins again.
        while answer["answer"] == "batch"
          without_syncing { answer = @attempt.ask(:next, **run_batch(answer)) while answer["is_last"] == false }
          answer = @attempt.ask(:next, **run_batch(answer)) if answer["is_last"]
        end
      end
      @attempt.stop_offering(answer["limit"])
      return unless answer["online"]

      @variables = read_variables
      @attempt.session.loops << self
      @attempt.resume_offering
    end

    # A power cut loses a batch together with its cursor, so only the last has to wait for the disk.
    def without_syncing
      synchronous = @attempt.run("PRAGMA synchronous").first.first
      @attempt.run("PRAGMA synchronous = #{[synchronous, 1].min}")
      yield
    ensure
      @attempt.run("PRAGMA synchronous = #{synchronous}") if synchronous
    end

    # A cached statement would not be reported.
    def looping(&block)
      @connection.clear_cache!
      @attempt.in_loop(@direct, &block)
    ensure
      @connection.clear_cache!
    end

    def run_batch(batch)
      @attempt.run("BEGIN IMMEDIATE") unless batch["is_last"] && @attempt.driver.transaction_active?
      began = now
      batch["before"].each { |sql| @attempt.run(sql) }
      records = @connection.uncached { @relation.where(batch["condition"]).to_a }
      queried = now - began
      @connection.uncached { records.each(&@block) }
      @connection.current_transaction.before_commit_records unless batch["is_last"]
      raise @attempt.failure if @attempt.failure

      @attempt.run(batch["count"], [records.size])
      report = @attempt.run(batch["report"]).first.first
      microseconds = now - began
      [*batch["after"], *("COMMIT" unless batch["is_last"])].each { |sql| @attempt.run(sql) }
      run_commit_callbacks unless batch["is_last"]
      result = { rows: records.size, report: report, microseconds: microseconds, query_microseconds: queried }
    rescue StandardError => e
      raise @attempt.failure = e
    ensure
      give_up unless result
    end

    # Active Record would keep them until its own transaction ends. A callback may add further ones.
    def run_commit_callbacks
      transaction = @connection.current_transaction
      loop do
        lists = [transaction.records, transaction.instance_variable_get(:@callbacks)].compact
        counts = lists.map(&:size)
        break if counts.sum.zero?

        transaction.commit_records
        lists.zip(counts) { |list, count| list.shift(count) }
      end
    end

    def give_up
      @attempt.failure ||= Error.new("dotfill: the block of Dotfill.each was left early; use `next`, not `break`")
      @attempt.run("ROLLBACK") if @attempt.driver.transaction_active?
      @attempt.session.ask(:abandon)
    rescue Error
      # That answer only says that the loop is unfinished.
    end

    def now = Process.clock_gettime(Process::CLOCK_MONOTONIC, :microsecond)
  end
end
