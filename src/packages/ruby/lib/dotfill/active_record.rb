# frozen_string_literal: true

require "dotfill/attempt"
require "dotfill/session"
require "dotfill/step"

# The hooks in Active Record.
module Dotfill
  # The versions that the hooks support. The gem has no dependency, because its program works without Rails.
  ACTIVE_RECORD_VERSIONS = ">= 6.1, < 8.2"

  def self.supported?
    Gem::Requirement.new(ACTIVE_RECORD_VERSIONS.split(", ")).satisfied_by?(ActiveRecord.version.release)
  end

  def self.ours?(name) = name.start_with?("_dotfill", "__dotfill")

  # The database that a migrator or its context works on.
  module Database
    private

    def dotfill_connection
      respond_to?(:connection, true) ? connection : ActiveRecord::Base.connection
    end

    # The database, if another process can write it.
    def dotfill_path
      return unless dotfill_connection.adapter_name == "SQLite" && !dotfill_connection.transaction_open?
      return if dotfill_connection.select_value("PRAGMA main.locking_mode") == "exclusive"

      dotfill_connection.select_rows("PRAGMA database_list").first[2].presence
    end
  end

  # A migrator creates Active Record's own tables, so the turn begins before it exists.
  module Turns
    include Database

    %i[up down run].each do |name|
      define_method(name) { |*arguments, &filter| Session.in_turn(dotfill_path) { super(*arguments, &filter) } }
    end
  end

  # Hands each migration of ActiveRecord::Migrator to an Attempt, where that is possible and useful.
  module Migrator
    include Database

    def migrate = with_dotfill(-> { runnable }) { super }

    def run = with_dotfill(-> { [target].compact.select { |migration| ran?(migration) == down? } }) { super }

    def dotfill_abandon = with_dotfill(-> { [] }) { nil }

    private

    # `plan` returns the pending migrations, which are only known in this command's turn.
    def with_dotfill(plan, &block)
      path = dotfill_path
      return yield unless path

      Session.in_turn(path) do
        dotfill_connection.schema_cache.clear!
        load_migrated
        in_dotfill_session(path, plan.call, &block)
      end
    end

    def in_dotfill_session(path, planned)
      unless planned.empty? || Dotfill.supported?
        warn "dotfill supports Active Record #{ACTIVE_RECORD_VERSIONS}; try #{ActiveRecord.version} on a copy first"
      end
      table = dotfill_connection.quote_table_name(@schema_migration.table_name)
      @dotfill_steps = planned.each_with_index.map do |migration, position|
        Step.new(migration, @direction, table, position, position == planned.size - 1)
      end
      hello = { history_tables: dotfill_history_tables, migrations: @dotfill_steps.map(&:code) }
      Session.open(path, { **hello, each_example: Loop::EXAMPLE }, dotfill_connection) do |session|
        next yield if session.new_database?

        @dotfill_session = session
        # What is still unfinished afterwards belongs to a migration that has been withdrawn.
        yield.tap { session.ask(:abandon) { dotfill_release } }
      ensure
        dotfill_release
        @dotfill_session = nil
      end
    end

    # Ends a transaction that was begun for a migration that has not run.
    def dotfill_release
      @dotfill_driver.commit if @dotfill_driver && !@dotfill_driver.closed? && @dotfill_driver.transaction_active?
      nil
    end

    def dotfill_commit_callbacks?
      transaction = dotfill_connection.current_transaction
      transaction.instance_variable_get(:@callbacks).present? ||
        transaction.try(:records).to_a.any? { |record| !record.try(:_commit_callbacks)&.empty? }
    end

    # Runs a migration, and earlier ones again if dotfill asks for that.
    def execute_migration_in_transaction(migration)
      position = last = dotfill_step(migration)&.position
      return super unless position

      while position <= last
        begin
          result = super(@dotfill_steps[position].migration)
          position += 1
        rescue Again => e
          position = dotfill_rewind(e)
        ensure
          applied = @dotfill_session.first_held || @dotfill_session.first_replayed || position
          @dotfill_steps.take(applied).each(&:announce)
        end
      end
      result
    end

    # Forgets what the rehearsed migrations have told Active Record.
    def dotfill_rewind(again)
      again.settings.each { |sql| dotfill_connection.execute(sql) }
      dotfill_connection.schema_cache.clear!
      ActiveRecord::Base.descendants.select { |model| model.send(:schema_loaded?) }.each(&:reset_column_information)
      load_migrated
      again.position
    end

    def dotfill_history_tables
      [@schema_migration.table_name, (@internal_metadata || ActiveRecord::InternalMetadata).table_name]
    end

    def ddl_transaction(migration)
      step = dotfill_step(migration)
      return super unless step

      dotfill_attempt_at(step) do |attempt|
        super(migration) do
          dotfill_connection.materialize_transactions
          attempt.rehearse(offline: step.offline?, autocommits: !use_transaction?(migration)) do |statements|
            attempt.leave("it calls disable_ddl_transaction!", :transaction_control) unless use_transaction?(migration)
            statements ? dotfill_repeat(migration, statements) : yield
          end
        end
      end
    end

    # Runs the statements that a migration's code has offered, in place of that code.
    def dotfill_repeat(migration, statements)
      Dotfill.attempt.needs_results = false
      statements.each { |sql| dotfill_connection.execute(sql) }
      # Migration#announce adds the time once the migration has taken effect.
      migration.announce(down? ? "reverted (" : "migrated (")
      migration.write
      record_version_state_after_migrating(migration.version)
    end

    # Dotfill.each makes its own transactions, so disable_ddl_transaction! has no purpose beside it.
    def use_transaction?(migration) = super || dotfill_step(migration)&.loops?

    def dotfill_step(migration) = @dotfill_session && @dotfill_steps.find { |step| step.migration.equal?(migration) }

    def dotfill_attempt_at(step)
      @dotfill_driver = dotfill_connection.raw_connection
      attempt = Attempt.new(@dotfill_session, @dotfill_driver, step.tap(&:start))
      attempt.needs_results = step.needs_results?
      dotfill_connection.enable_lazy_transactions!
      Thread.current.thread_variable_set(:dotfill_attempt, attempt)
      # Statements that were prepared before or during the attempt must not be used across its limits.
      dotfill_connection.clear_cache!
      attempt.observe { yield attempt }
    ensure
      Thread.current.thread_variable_set(:dotfill_attempt, nil)
      dotfill_connection.clear_cache!
    end

    def record_version_state_after_migrating(version)
      Dotfill.attempt&.has_callbacks = dotfill_commit_callbacks?
      return super unless Dotfill.attempt&.commit

      down? ? migrated.delete(version) : migrated << version
    end
  end

  # Since Rails 7, `db:prepare`, and `db:migrate` with several databases, skip a database that has nothing pending.
  # An attempt at a withdrawn migration is therefore rolled back while they list the pending ones.
  #
  # They also start a migrator for each single version. So that dependent migrations take effect together, the first
  # one also runs the versions that directly follow for the same SQLite databases.
  module DatabaseTasks
    def db_configs_with_versions(...)
      Thread.current[:dotfill_is_planning] = true
      super.tap { |versions| @dotfill_runs = dotfill_runs_of(versions) }
    ensure
      Thread.current[:dotfill_is_planning] = nil
    end

    ruby2_keywords def migrate(*arguments)
      Thread.current[:dotfill_versions] = @dotfill_runs&.find { |run| run.first == arguments.first }
      super
    ensure
      Thread.current[:dotfill_versions] = nil
    end

    private

    def dotfill_runs_of(versions)
      runs = versions.keys.sort.chunk_while { |version, following| versions[version] == versions[following] }
      runs.select { |run| versions[run.first].all? { |database| database.adapter.include?("sqlite") } }
    end
  end

  # See DatabaseTasks.
  module MigrationContext
    def migrate(target_version = nil, &filter)
      return super unless filter && (versions = Thread.current[:dotfill_versions])

      super(target_version) { |migration| filter.call(migration) || versions.include?(migration.version) }
    end

    def pending_migration_versions
      super.tap { |versions| open.dotfill_abandon if versions.empty? && Thread.current[:dotfill_is_planning] }
    end
  end

  # Names the operation that is running, and says "migrated" only when the migration has taken effect.
  module Migration
    def announce(message)
      verb = Dotfill.attempt && message.to_s[/\A(migrated|reverted) \(/, 1]
      return super unless verb

      @dotfill_skips_line = true
      Dotfill.attempt.step.on_effect do |seconds|
        super(format("%<verb>s (%<seconds>.4fs)", verb: verb, seconds: seconds))
        write
      end
    end

    def write(...)
      super unless @dotfill_skips_line
      @dotfill_skips_line = false
    end

    def say_with_time(message)
      outer = Dotfill.attempt&.operation
      Dotfill.attempt&.operation = message.to_s
      super
    ensure
      Dotfill.attempt&.operation = outer
    end
  end

  # Hides dotfill's indexes, and returns a Count for a write that has been held.
  module Adapter
    # Since Rails 8.2, an array of tables gives a hash.
    def indexes(...)
      found = super
      hide = ->(indexes) { indexes.reject { |index| Dotfill.ours?(index.name) } }
      found.is_a?(Hash) ? found.transform_values(&hide) : hide.call(found)
    end

    # The rebuild only leaves the key out, and keeps all others.
    def remove_foreign_key(table, *arguments, **options)
      Dotfill.attempt.ask(:remove, kind: :foreign_key, table: table) if Dotfill.attempt&.online?
      super
    end

    %i[update delete exec_update exec_delete].each do |name|
      define_method(name) do |*arguments, **options|
        attempt = Dotfill.attempt
        attempt ? attempt.counting { super(*arguments, **options) } : super(*arguments, **options)
      end
    end
  end

  # Keeps dotfill's tables out of schema.rb.
  module SchemaDumper
    private

    def ignored?(table) = Dotfill.ours?(table) || super
  end
end

ActiveRecord::Migration.prepend(Dotfill::Migration)
ActiveRecord::Migrator.prepend(Dotfill::Migrator)
ActiveRecord::MigrationContext.prepend(Dotfill::Turns)
if ActiveRecord::VERSION::MAJOR >= 7
  ActiveRecord::MigrationContext.prepend(Dotfill::MigrationContext)
  ActiveRecord::Tasks::DatabaseTasks.singleton_class.prepend(Dotfill::DatabaseTasks)
end
ActiveRecord::SchemaDumper.prepend(Dotfill::SchemaDumper)
ActiveSupport.on_load(:active_record_sqlite3adapter) { prepend Dotfill::Adapter }
