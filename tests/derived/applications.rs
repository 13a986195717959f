//! Tables as well-known applications and sample databases declare them, in small: their keys, quotes,
//! defaults, constraints and triggers; functions and collations are those of the application.

/// What an application is called, and its tables.
pub const APPLICATIONS: [(&str, &str); 9] = [
    ("Chinook", CHINOOK),
    ("Northwind", NORTHWIND),
    ("Sakila", SAKILA),
    ("Anki", ANKI),
    ("Calibre", CALIBRE),
    ("Vaultwarden", VAULTWARDEN),
    ("Home Assistant", HOME_ASSISTANT),
    ("Gitea", GITEA),
    ("Firefox", FIREFOX),
];

const CHINOOK: &str = "
CREATE TABLE [Artist] ([ArtistId] INTEGER NOT NULL, [Name] NVARCHAR(120),
  CONSTRAINT [PK_Artist] PRIMARY KEY ([ArtistId]));
CREATE TABLE [Album] ([AlbumId] INTEGER NOT NULL, [Title] NVARCHAR(160) NOT NULL,
  [ArtistId] INTEGER NOT NULL, CONSTRAINT [PK_Album] PRIMARY KEY ([AlbumId]),
  FOREIGN KEY ([ArtistId]) REFERENCES [Artist] ([ArtistId]) ON DELETE NO ACTION ON UPDATE NO ACTION);
CREATE INDEX [IFK_AlbumArtistId] ON [Album] ([ArtistId]);
CREATE TABLE [Track] ([TrackId] INTEGER NOT NULL, [Name] NVARCHAR(200) NOT NULL, [AlbumId] INTEGER,
  [Composer] NVARCHAR(220), [Milliseconds] INTEGER NOT NULL, [Bytes] INTEGER,
  [UnitPrice] NUMERIC(10, 2), CONSTRAINT [PK_Track] PRIMARY KEY ([TrackId]),
  FOREIGN KEY ([AlbumId]) REFERENCES [Album] ([AlbumId]) ON DELETE NO ACTION ON UPDATE NO ACTION);
CREATE TABLE [PlaylistTrack] ([PlaylistId] INTEGER NOT NULL, [TrackId] INTEGER NOT NULL,
  CONSTRAINT [PK_PlaylistTrack] PRIMARY KEY ([PlaylistId], [TrackId]),
  FOREIGN KEY ([TrackId]) REFERENCES [Track] ([TrackId]));
CREATE TABLE [Employee] ([EmployeeId] INTEGER NOT NULL, [LastName] NVARCHAR(20) NOT NULL,
  [ReportsTo] INTEGER, [BirthDate] DATETIME, CONSTRAINT [PK_Employee] PRIMARY KEY ([EmployeeId]),
  FOREIGN KEY ([ReportsTo]) REFERENCES [Employee] ([EmployeeId]));";

const NORTHWIND: &str = "
CREATE TABLE [Categories] ([CategoryID] INTEGER PRIMARY KEY AUTOINCREMENT, [CategoryName] TEXT,
  [Description] TEXT, [Picture] BLOB);
CREATE TABLE [Customers] ([CustomerID] TEXT, [CompanyName] TEXT, [Fax] TEXT, PRIMARY KEY (`CustomerID`));
CREATE TABLE [Products] ([ProductID] INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT,
  [ProductName] TEXT NOT NULL, [CategoryID] INTEGER, [UnitPrice] NUMERIC DEFAULT 0,
  [UnitsInStock] INTEGER DEFAULT 0, [Discontinued] TEXT NOT NULL DEFAULT '0',
  CHECK ([UnitPrice] >= (0)), CHECK ([UnitsInStock] >= (0)),
  FOREIGN KEY ([CategoryID]) REFERENCES [Categories] ([CategoryID]));
CREATE TABLE [Orders] ([OrderID] INTEGER NOT NULL PRIMARY KEY AUTOINCREMENT, [CustomerID] TEXT,
  [OrderDate] DATETIME, [Freight] NUMERIC DEFAULT 0, [Ship Name] TEXT,
  FOREIGN KEY ([CustomerID]) REFERENCES [Customers] ([CustomerID]));
CREATE TABLE [Order Details] ([OrderID] INTEGER NOT NULL, [ProductID] INTEGER NOT NULL,
  [UnitPrice] NUMERIC NOT NULL DEFAULT 0, [Quantity] INTEGER NOT NULL DEFAULT 1,
  [Discount] REAL NOT NULL DEFAULT 0, PRIMARY KEY (\"OrderID\", \"ProductID\"),
  CHECK ([Discount] >= (0) AND [Discount] <= (1)), CHECK ([Quantity] > (0)),
  FOREIGN KEY ([OrderID]) REFERENCES [Orders] ([OrderID]),
  FOREIGN KEY ([ProductID]) REFERENCES [Products] ([ProductID]));
CREATE VIEW [Order Subtotals] AS SELECT [Order Details].OrderID,
  Sum(([Order Details].UnitPrice * Quantity * (1 - Discount) / 100) * 100) AS Subtotal
  FROM [Order Details] GROUP BY [Order Details].OrderID;";

/// Its triggers note when a row was changed.
const SAKILA: &str = "
CREATE TABLE language (language_id SMALLINT NOT NULL, name CHAR(20) NOT NULL,
  last_update TIMESTAMP NOT NULL, PRIMARY KEY (language_id));
CREATE TABLE film (film_id int NOT NULL, title VARCHAR(255) NOT NULL, description BLOB SUB_TYPE TEXT
  DEFAULT NULL, language_id SMALLINT NOT NULL, original_language_id SMALLINT DEFAULT NULL,
  rating VARCHAR(10) DEFAULT 'G', last_update TIMESTAMP NOT NULL, PRIMARY KEY (film_id),
  CONSTRAINT CHECK_special_rating CHECK (rating in ('G','PG','PG-13','R','NC-17')),
  CONSTRAINT fk_film_language FOREIGN KEY (language_id) REFERENCES language (language_id),
  CONSTRAINT fk_film_original FOREIGN KEY (original_language_id) REFERENCES language (language_id));
CREATE INDEX idx_fk_language_id ON film(language_id);
CREATE TABLE film_text (film_id SMALLINT NOT NULL, title VARCHAR(255) NOT NULL, description BLOB SUB_TYPE
  TEXT, PRIMARY KEY (film_id));
CREATE TRIGGER film_trigger_ai AFTER INSERT ON film BEGIN
  UPDATE film SET last_update = DATETIME('NOW') WHERE rowid = new.rowid; END;
CREATE TRIGGER film_trigger_au AFTER UPDATE ON film BEGIN
  UPDATE film SET last_update = DATETIME('NOW') WHERE rowid = new.rowid; END;";

/// Names are compared by a collation of its own.
const ANKI: &str = "
CREATE TABLE notes (id integer PRIMARY KEY, guid text NOT NULL, mid integer NOT NULL, tags text NOT NULL,
  flds text NOT NULL, sfld integer NOT NULL, data text);
CREATE INDEX ix_notes_usn ON notes (mid);
CREATE TABLE fields (ntid integer NOT NULL, ord integer NOT NULL, name text NOT NULL COLLATE unicase,
  config blob, PRIMARY KEY (ntid, ord)) without rowid;
CREATE UNIQUE INDEX idx_fields_name_ntid ON fields (name, ntid);
CREATE TABLE decks (id integer PRIMARY KEY NOT NULL, name text NOT NULL COLLATE unicase,
  mtime_secs integer, usn integer NOT NULL, common blob, kind blob);
CREATE UNIQUE INDEX idx_decks_name ON decks (name);
CREATE TABLE config (KEY text NOT NULL PRIMARY KEY, usn integer NOT NULL, val blob) without rowid;
CREATE TABLE graves (oid integer NOT NULL, type integer NOT NULL, usn integer,
  PRIMARY KEY (oid, type)) WITHOUT ROWID;";

/// Its triggers call functions of its own, and its defaults are text in double quotes.
const CALIBRE: &str = "
CREATE TABLE books (id INTEGER PRIMARY KEY AUTOINCREMENT,
  title TEXT NOT NULL DEFAULT 'Unknown' COLLATE NOCASE, sort TEXT COLLATE NOCASE,
  timestamp TIMESTAMP DEFAULT CURRENT_TIMESTAMP, series_index REAL NOT NULL DEFAULT 1.0,
  author_sort TEXT COLLATE NOCASE, isbn TEXT DEFAULT \"\" COLLATE NOCASE, path TEXT NOT NULL DEFAULT \"\",
  uuid TEXT, last_modified TIMESTAMP NOT NULL DEFAULT \"2000-01-01 00:00:00+00:00\");
CREATE TABLE authors (id INTEGER PRIMARY KEY, name TEXT NOT NULL COLLATE NOCASE, sort TEXT COLLATE NOCASE,
  link TEXT NOT NULL DEFAULT \"\", UNIQUE(name));
CREATE TABLE books_authors_link (id INTEGER PRIMARY KEY, book INTEGER NOT NULL, author INTEGER NOT NULL,
  UNIQUE(book, author));
CREATE TABLE identifiers (id INTEGER PRIMARY KEY, book INTEGER NOT NULL,
  type TEXT NOT NULL DEFAULT \"isbn\" COLLATE NOCASE, val TEXT COLLATE NOCASE, UNIQUE(book, type));
CREATE VIEW meta AS SELECT id, title, (SELECT sortconcat(books_authors_link.id, name) FROM authors,
  books_authors_link WHERE author = authors.id AND book = books.id) authors FROM books;
CREATE TRIGGER books_insert_trg AFTER INSERT ON books BEGIN
  UPDATE books SET sort=title_sort(NEW.title),uuid=uuid4() WHERE id=NEW.id; END;
CREATE TRIGGER books_update_trg AFTER UPDATE ON books BEGIN
  UPDATE books SET sort=title_sort(NEW.title) WHERE id=NEW.id AND OLD.title <> NEW.title; END;
CREATE TRIGGER fkc_update_books_authors_link_a BEFORE UPDATE OF book ON books_authors_link BEGIN
  SELECT CASE WHEN (SELECT id from books WHERE id=NEW.book) IS NULL
  THEN RAISE(ABORT, 'Foreign key violation: book not in books') END; END;";

const VAULTWARDEN: &str = "
CREATE TABLE users (uuid CHAR(36) NOT NULL PRIMARY KEY, created_at DATETIME NOT NULL,
  email TEXT NOT NULL UNIQUE, name TEXT NOT NULL, password_hash BLOB NOT NULL, akey TEXT, avatar_color TEXT);
CREATE TABLE ciphers (uuid CHAR(36) NOT NULL PRIMARY KEY, updated_at DATETIME NOT NULL,
  user_uuid CHAR(36) REFERENCES users(uuid), atype INTEGER NOT NULL, notes TEXT, data TEXT NOT NULL,
  deleted_at DATETIME, reprompt INTEGER, \"key\" TEXT);
CREATE TABLE devices (uuid CHAR(36) NOT NULL, user_uuid CHAR(36) NOT NULL REFERENCES users(uuid),
  push_token TEXT, refresh_token TEXT NOT NULL, PRIMARY KEY(uuid, user_uuid));
CREATE TABLE twofactor (uuid TEXT NOT NULL PRIMARY KEY, user_uuid TEXT NOT NULL REFERENCES users (uuid),
  atype INTEGER NOT NULL, enabled BOOLEAN NOT NULL, data TEXT, UNIQUE (user_uuid, atype));
CREATE TABLE __diesel_schema_migrations (version VARCHAR(50) PRIMARY KEY NOT NULL,
  run_on TIMESTAMP NOT NULL DEFAULT CURRENT_TIMESTAMP);";

const HOME_ASSISTANT: &str = "
CREATE TABLE state_attributes (attributes_id INTEGER NOT NULL, hash BIGINT, shared_attrs TEXT,
  PRIMARY KEY (attributes_id));
CREATE INDEX ix_state_attributes_hash ON state_attributes (hash);
CREATE TABLE states (state_id INTEGER NOT NULL, entity_id CHAR(0), state VARCHAR(255),
  last_updated_ts FLOAT, old_state_id INTEGER, attributes_id INTEGER, context_id_bin BLOB,
  PRIMARY KEY (state_id), FOREIGN KEY(old_state_id) REFERENCES states (state_id),
  FOREIGN KEY(attributes_id) REFERENCES state_attributes (attributes_id));
CREATE INDEX ix_states_last_updated_ts ON states (last_updated_ts);
CREATE TABLE statistics (id INTEGER NOT NULL, created_ts FLOAT, start_ts FLOAT, mean FLOAT,
  metadata_id INTEGER, PRIMARY KEY (id));
CREATE UNIQUE INDEX ix_statistics_statistic_id_start_ts ON statistics (metadata_id, start_ts);
CREATE TABLE migration_changes (migration_id VARCHAR(255) NOT NULL, version SMALLINT NOT NULL,
  PRIMARY KEY (migration_id));";

/// Columns and tables are called by keywords.
const GITEA: &str = "
CREATE TABLE `user` (`id` INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, `lower_name` TEXT NOT NULL,
  `name` TEXT NOT NULL, `type` INTEGER NULL, `location` TEXT NULL, `created_unix` INTEGER NULL,
  `is_admin` INTEGER NULL);
CREATE UNIQUE INDEX `UQE_user_name` ON `user` (`name`);
CREATE TABLE `issue` (`id` INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, `repo_id` INTEGER NULL,
  `index` INTEGER NULL, `content` TEXT NULL, `ref` TEXT NULL, `deadline_unix` INTEGER NULL);
CREATE UNIQUE INDEX `UQE_issue_repo_index` ON `issue` (`repo_id`,`index`);
CREATE TABLE `repo_topic` (`repo_id` INTEGER NOT NULL, `topic_id` INTEGER NOT NULL,
  PRIMARY KEY ( `repo_id`,`topic_id` ));
CREATE TABLE `session` (`key` TEXT PRIMARY KEY NOT NULL, `data` BLOB NULL, `expiry` INTEGER NULL);
CREATE TABLE `version` (`id` INTEGER PRIMARY KEY AUTOINCREMENT NOT NULL, `version` INTEGER NULL);";

/// Its triggers count references, and call a function of its own.
const FIREFOX: &str = "
CREATE TABLE moz_origins (id INTEGER PRIMARY KEY, prefix TEXT NOT NULL, host TEXT NOT NULL,
  frecency INTEGER NOT NULL, alt_frecency INTEGER, UNIQUE (prefix, host) );
CREATE TABLE moz_places (id INTEGER PRIMARY KEY, url LONGVARCHAR, title LONGVARCHAR,
  visit_count INTEGER DEFAULT 0, hidden INTEGER DEFAULT 0 NOT NULL, frecency INTEGER DEFAULT -1 NOT NULL,
  last_visit_date INTEGER, guid TEXT, foreign_count INTEGER DEFAULT 0 NOT NULL,
  origin_id INTEGER REFERENCES moz_origins(id), recalc_frecency INTEGER NOT NULL DEFAULT 0);
CREATE UNIQUE INDEX moz_places_guid_uniqueindex ON moz_places (guid);
CREATE TABLE moz_bookmarks (id INTEGER PRIMARY KEY, type INTEGER, fk INTEGER DEFAULT NULL, parent INTEGER,
  title LONGVARCHAR, guid TEXT, syncChangeCounter INTEGER NOT NULL DEFAULT 1);
CREATE TABLE moz_inputhistory (place_id INTEGER NOT NULL, input LONGVARCHAR NOT NULL, use_count INTEGER,
  PRIMARY KEY (place_id, input));
CREATE TABLE moz_meta (key TEXT PRIMARY KEY, value) WITHOUT ROWID;
CREATE TRIGGER moz_places_afterupdate_frecency_trigger AFTER UPDATE OF frecency ON moz_places
  FOR EACH ROW WHEN NEW.frecency <> OLD.frecency BEGIN
  UPDATE moz_origins SET frecency = frecency + NEW.frecency WHERE id = NEW.origin_id; END;
CREATE TRIGGER moz_bookmarks_foreign_count_afterupdate_trigger
  AFTER UPDATE OF fk, syncChangeCounter ON moz_bookmarks FOR EACH ROW BEGIN
  SELECT note_sync_change() WHERE NEW.syncChangeCounter <> OLD.syncChangeCounter;
  UPDATE moz_places SET foreign_count = foreign_count + 1 WHERE OLD.fk IS NOT NEW.fk AND id = NEW.fk;
  UPDATE moz_places SET foreign_count = foreign_count - 1 WHERE OLD.fk IS NOT NEW.fk AND id = OLD.fk; END;";
