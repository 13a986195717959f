# frozen_string_literal: true

require "dotfill/attempt"
require "dotfill/session"

# The hooks in Active Record.
module Dotfill
  # The attempt that this thread is running.
  def self.attempt = Thread.current.thread_variable_get(:dotfill_attempt)

  def self.ours?(name) = name.start_with?("_dotfill", "__dotfill")

  # Hands each migration of ActiveRecord::Migrator to an Attempt, where that is possible and useful.
  module Migrator
    def migrate = with_dotfill { super }

    def run = with_dotfill { super }

    def dotfill_abandon = with_dotfill { nil }

    private

    def with_dotfill
      path = dotfill_path
      return yield unless path

      Session.open(path, dotfill_history_tables) do |session|
        next yield if session.new_database?

        @dotfill_session = session
        load_migrated
        # What is still unfinished afterwards belongs to a migration that has been withdrawn.
        yield.tap { session.ask(:abandon) }
      ensure
        @dotfill_session = nil
      end
    end

    def dotfill_connection
      respond_to?(:connection, true) ? connection : ActiveRecord::Base.connection
    end

    # The database, if another process can write it.
    def dotfill_path
      return unless dotfill_connection.adapter_name == "SQLite" && !dotfill_connection.transaction_open?
      return if dotfill_connection.select_value("PRAGMA main.locking_mode") == "exclusive"

      dotfill_connection.select_rows("PRAGMA database_list").first[2].presence
    end

    def dotfill_history_tables
      [@schema_migration.table_name, (@internal_metadata || ActiveRecord::InternalMetadata).table_name]
    end

    def ddl_transaction(migration, &block)
      return super unless @dotfill_session

      attempt = dotfill_attempt_at(migration)
      Thread.current.thread_variable_set(:dotfill_attempt, attempt)
      # Statements that were prepared before or during the attempt must not be used across its limits.
      dotfill_connection.clear_cache!
      attempt.observe(offline: dotfill_offline?(migration)) { super(migration, &block) }
    ensure
      Thread.current.thread_variable_set(:dotfill_attempt, nil)
      dotfill_connection.clear_cache! if attempt
    end

    def dotfill_attempt_at(migration)
      driver = dotfill_connection.raw_connection
      dotfill_connection.enable_lazy_transactions!
      attempt = Attempt.new(@dotfill_session, driver, "#{migration.version} #{migration.name} #{@direction}")
      path = migration.try(:filename) || Object.const_source_location(migration.name)&.first
      attempt.needs_results = !path || File.binread(path).match?(/^[^#\n]*\b(rescue|suppress|affected_rows)\b/)
      attempt
    end

    def dotfill_offline?(migration)
      type = (migration.is_a?(ActiveRecord::MigrationProxy) ? migration.send(:migration) : migration).class
      return true if type.const_defined?(:ONLINE, false) && !type::ONLINE
      return false if use_transaction?(migration)

      warn("dotfill: #{migration.name} runs on Active Record's own connection, because of disable_ddl_transaction!")
      true
    end

    def record_version_state_after_migrating(version)
      return super unless Dotfill.attempt&.commit(*dotfill_history(version))

      down? ? migrated.delete(version) : migrated << version
    end

    # The statement that records a migration, and the query that finds it recorded.
    def dotfill_history(version)
      table = dotfill_connection.quote_table_name(@schema_migration.table_name)
      row = "FROM #{table} WHERE version = '#{version.to_i}'"
      return ["DELETE #{row}", "SELECT 1 WHERE NOT EXISTS (SELECT 1 #{row})"] if down?

      ["INSERT INTO #{table} (version) VALUES ('#{version.to_i}')", "SELECT 1 #{row}"]
    end
  end

  # Since Rails 7, `db:prepare`, and `db:migrate` with several databases, skip a database that has nothing pending.
  # An attempt at a withdrawn migration is therefore rolled back while they list the pending ones.
  module DatabaseTasks
    def db_configs_with_versions(...)
      Thread.current[:dotfill_is_planning] = true
      super
    ensure
      Thread.current[:dotfill_is_planning] = nil
    end
  end

  # See DatabaseTasks.
  module MigrationContext
    def pending_migration_versions
      super.tap { |versions| open.dotfill_abandon if versions.empty? && Thread.current[:dotfill_is_planning] }
    end
  end

  # Names the operation that is running.
  module Migration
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
    def indexes(...) = super.reject { |index| Dotfill.ours?(index.name) }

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
if ActiveRecord::VERSION::MAJOR >= 7
  ActiveRecord::MigrationContext.prepend(Dotfill::MigrationContext)
  ActiveRecord::Tasks::DatabaseTasks.singleton_class.prepend(Dotfill::DatabaseTasks)
end
ActiveRecord::SchemaDumper.prepend(Dotfill::SchemaDumper)
ActiveSupport.on_load(:active_record_sqlite3adapter) { prepend Dotfill::Adapter }
