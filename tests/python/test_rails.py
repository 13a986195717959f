"""`db:migrate` with dotfill ends as it does without."""

import json
from pathlib import Path

from deploys import Deploys
from loops import Loop
from promise import ROWS, WARNING, Promise
from scene import Scene

RAKEFILE = """
    require "json"
    require "logger"
    require "rails"
    require "active_record/railtie"
    ENV["DATABASE_URL"] = "sqlite3:#{ENV["DB"]}?timeout=30000"
    unless ENV["DB"] == "alone.db"
      require "dotfill"
      Dotfill.options = JSON.parse(ENV.fetch("OPTIONS", "{}"))
    end
    class Shop < Rails::Application
      config.eager_load = false
      config.logger = Logger.new(nil)
    end
    Rails.application.load_tasks
"""
# Rails 6 has no query log tags, so the driver adds them.
TAGS = """
    if Rails::VERSION::MAJOR >= 7
      Rails.application.config.active_record.query_log_tags_enabled = true
    else
      require "sqlite3"
      SQLite3::Database.prepend(Module.new { def execute(sql, *rest) = super("#{sql} /*application='Shop'*/", *rest) })
    end
"""
RAKE = ("ruby", "-I", str(Path(__file__).parents[2] / "src/packages/ruby/lib"), "-rrake", "-e", "Rake.application.run")
FIRST = "create_table(:item) { |t| t.text :name; t.integer :price; t.text :old }"
ITEM = 'Class.new(ActiveRecord::Base) { self.table_name = "item" }'


class Rails(Deploys, Promise, Scene):
    UP, DOWN = (*RAKE, "db:migrate"), (*RAKE, "db:rollback")
    FILE, NAME = "db/migrate/2_second.rb", "2 Second up"
    CHANGE = "change_column_null :item, :name, false"
    INDEX = "add_index :item, :price"
    REMOVE = "remove_column :item, :old, :text"
    DOUBLE = f"""reversible do |way|
      way.up {{ {ITEM}.where(id: 0..).update_all("price = price * 2") }}
      way.down {{ update "UPDATE item SET price = price / 2" }}
    end"""
    COUNTED = f'raise unless {ITEM}.update_all("price = price * 2") == {ROWS}'
    RAISE = 'raise "on purpose" if ENV["FAIL"]'
    CONVERT = "{ |item| item.update!(name: item.old.upcase, price: item.price + 1) }"
    LOOP = f"{ITEM}.find_each {CONVERT}"
    EACH = f'require "dotfill/each"; Dotfill.each({ITEM}) {CONVERT}'
    REPEATABLE = f'require "dotfill/each"; Dotfill.each({ITEM}, repeatable: true) {{ _1.update!(name: _1.old.upcase) }}'
    ORDERED = f"number = -1; Dotfill.each({ITEM}.order(id: :desc)) {{ _1.update!(price: number += 1) }}"
    COMMITS = f"Dotfill.each({ITEM}) {{ connection.commit_db_transaction }}"
    MAIL = 'File.write(ENV["DB"] + ".mail", "m", mode: "a")'
    CLEAN = f'{ITEM}.where("id = 1 OR id > ?", {ITEM}.maximum(:id)).delete_all'

    def sql(self, text):
        return f'execute "{text}"'

    def each(self, loop: Loop) -> str:
        statements, where, before, is_repeatable = map(json.dumps, loop)
        return f"""require "dotfill/each"
        value = connection.select_value({before})
        Dotfill.each({ITEM}.where({where}), repeatable: {is_repeatable}) do |item|
          values = {{ "$id" => item.id, "$old" => item.old, "$value" => value }}
          {statements}.each {{ |sql| connection.execute(sql.gsub(/[$][a-z]+/, values)) }}
        end"""

    def declare_repeatable(self, number):
        path = self.folder / f"db/migrate/{number}_step{number}.rb"
        path.write_text(path.read_text().replace("def change", "REPEATABLE = true\ndef change"))

    def numbered(self, number, *operations):
        self.change(*operations, file=f"db/migrate/{number}_step{number}.rb")

    def setUp(self):
        super().setUp()
        self.write("Rakefile", RAKEFILE)
        self.write("config.ru", "")
        self.write("config/environment.rb", "Rails.application.initialize!")
        self.change(FIRST, file="db/migrate/1_first.rb")
        self.fill()

    def change(self, *operations, file=FILE):
        name, body = Path(file).stem[2:].title(), "\n".join(operations)
        self.write(file, f"class {name} < ActiveRecord::Migration[6.1]\ndef change\n{body}\nend\nend")

    def test_records_get_their_ids_and_the_schema_omits_our_tables(self):
        self.change(self.INDEX, f'{ITEM}.create!(name: "a").then {{ |one| one.update!(price: one.id) }}')
        self.assertEqual(self.both(*self.UP).count(WARNING), 1)
        self.assertEqual(self.rows("SELECT price FROM item WHERE name = 'a'"), [(ROWS + 1,)])
        self.write("m.sql", "UPDATE item SET price = 1 WHERE id = 1;")
        self.python("-m", "dotfill", "run", "m.sql", "--db", "online.db")
        self.rows("CREATE TABLE __dotfill_back_1_stops (a TEXT)")
        self.python(*RAKE, "db:schema:dump")
        schema = (self.folder / "db/schema.rb").read_text()
        self.assertIn("index_item_on_price", schema)
        self.assertNotIn("dotfill", schema)

    def test_no_warning_names_a_key_that_the_migration_drops(self):
        self.numbered(2, "create_table(:part) { |t| t.integer :item_id; t.foreign_key :item, column: :item_id }")
        self.both(*self.UP)
        self.numbered(3, "remove_foreign_key :part, :item")
        self.assertNotIn("lost-", self.both(*self.UP))

    def test_query_log_tags_keep_a_migration_online(self):
        self.write("config/initializers/tags.rb", TAGS)
        self.change(self.CHANGE)
        self.migrate_online_and_alone(*self.UP)

    def test_prepare_rolls_back_a_withdrawn_migration(self):
        self.change(self.CHANGE)
        self.kill_beside_a_writer()
        (self.folder / self.FILE).unlink()
        self.python(*RAKE, "db:prepare")
        self.assert_same_as_alone()

    def test_transaction_control_has_its_usual_effect(self):
        self.shrink()
        self.write_both("CREATE TABLE part (item REFERENCES item ON DELETE CASCADE)", "INSERT INTO part VALUES (1)")
        control = "connection.{}_db_transaction".format
        self.numbered(2, f"{ITEM}.delete_all", control("rollback"), control("begin"))
        self.numbered(3, control("commit"), self.sql("PRAGMA foreign_keys = OFF"), control("begin"), self.REMOVE)
        nested = "connection.transaction(requires_new: true)"
        self.numbered(4, f"{nested} {{ {ITEM}.delete_all; raise ActiveRecord::Rollback }}")
        self.python(*self.UP)
        self.assertEqual(self.rows("SELECT count(*) FROM item, part"), [(300,)])

    def test_what_newer_versions_do_stays_online(self):
        self.shrink()
        self.change("create_table :scratch, temporary: true; drop_table :scratch; connection.raw_connection.changes")
        self.numbered(
            3,
            "ActiveRecord::Result.prepend(Module.new { def initialize(names, ...) = super(names.freeze, ...) })",
            f"{ITEM}.then {{ |model| 3.times {{ model.select(:id).find(_1 + 1) }} }}",
            """connection.send(:execute_batch, ["CREATE TABLE a (b text DEFAULT ';')", "CREATE INDEX c ON a (b)"])""",
            self.CHANGE,
            self.REMOVE,
        )
        self.declare_repeatable(3)
        self.assertEqual(self.both(*self.UP).count(WARNING), 1)

    def test_the_callbacks_of_each_batch_follow_its_commit(self) -> None:
        self.shrink()
        model = ITEM.replace(" }", '; after_commit { File.write("tasks", "#{id} ", mode: "a") } }')
        self.deploy(f'Dotfill.each({model}) {{ |item| {self.RAISE} && item.id == 200; item.update!(price: 0) }}')
        self.python(*self.UP, code=1, FAIL="1")
        self.python(*self.UP)
        self.assertEqual((self.folder / "tasks").read_text().split(), [str(key) for key in range(1, 301)])
