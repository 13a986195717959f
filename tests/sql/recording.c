/* An extension whose function writes a row on its caller's connection, as those of a sync extension do. */
#include <sqlite3ext.h>
SQLITE_EXTENSION_INIT1

static void record(sqlite3_context *context, int count, sqlite3_value **values) {
  (void)count;
  char *sql = sqlite3_mprintf("INSERT INTO synced VALUES (%lld)", sqlite3_value_int64(values[0]));
  sqlite3_exec(sqlite3_context_db_handle(context), sql, 0, 0, 0);
  sqlite3_free(sql);
}

int sqlite3_extension_init(sqlite3 *db, char **error, const sqlite3_api_routines *api) {
  (void)error;
  SQLITE_EXTENSION_INIT2(api);
  return sqlite3_create_function(db, "sync_record", 1, SQLITE_UTF8, 0, record, 0, 0);
}
