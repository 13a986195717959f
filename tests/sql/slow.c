/* An extension with the function slow(MILLISECONDS), which sleeps that long and then returns
 * whether its connection holds the write lock. */
#include <sqlite3ext.h>
SQLITE_EXTENSION_INIT1

static void slow(sqlite3_context *call, int count, sqlite3_value **arguments) {
    int state = sqlite3_txn_state(sqlite3_context_db_handle(call), "main");
    (void)count;
    sqlite3_sleep(sqlite3_value_int(arguments[0]));
    sqlite3_result_int(call, state == SQLITE_TXN_WRITE);
}

int sqlite3_extension_init(sqlite3 *db, char **message, const sqlite3_api_routines *routines) {
    SQLITE_EXTENSION_INIT2(routines);
    (void)message;
    return sqlite3_create_function(db, "slow", 1, SQLITE_UTF8 | SQLITE_DETERMINISTIC, 0, slow, 0, 0);
}
