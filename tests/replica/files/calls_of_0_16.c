/* The functions that dotfill's own connection calls on a database of cr-sqlite 0.16. No registry
 * has that version as a loadable library, so the application, the twin and the peer run it as
 * WebAssembly, and dotfill loads this.
 *
 * It writes no clock row, and so cannot do a locked step. crsql_as_crr and crsql_as_table run the
 * files of those names in FOLDER, which have the definitions that the real 0.16 has made. */
#include <sqlite3ext.h>
#include <stdio.h>
SQLITE_EXTENSION_INIT1

static void run_file(sqlite3_context *call, int count, sqlite3_value **arguments) {
    char sql[1 << 14];
    sqlite3 *db = sqlite3_context_db_handle(call);
    FILE *file = fopen(sqlite3_user_data(call), "r");
    if (!file) {
        sqlite3_result_error(call, "the test has not recorded this call", -1);
        return;
    }
    sql[fread(sql, 1, sizeof sql - 1, file)] = 0;
    fclose(file);
    if (sqlite3_exec(db, sql, 0, 0, 0)) sqlite3_result_error(call, sqlite3_errmsg(db), -1);
}

static void select_value(sqlite3_context *call, int count, sqlite3_value **arguments) {
    sqlite3 *db = sqlite3_context_db_handle(call);
    sqlite3_stmt *query = 0;
    sqlite3_prepare_v2(db, sqlite3_user_data(call), -1, &query, 0);
    if (query && sqlite3_step(query) == SQLITE_ROW) {
        sqlite3_result_value(call, sqlite3_column_value(query, 0));
    } else {
        sqlite3_result_error(call, sqlite3_errmsg(db), -1);
    }
    sqlite3_finalize(query);
}

static const struct {
    const char *name;
    void (*body)(sqlite3_context *, int, sqlite3_value **);
    char *argument;
} FUNCTIONS[] = {
    {"crsql_as_crr", run_file, FOLDER "/crsql_as_crr"},
    {"crsql_as_table", run_file, FOLDER "/crsql_as_table"},
    {"crsql_finalize", select_value, "SELECT 0"},
    {"crsql_internal_sync_bit", select_value, "SELECT 2"},
    {"crsql_next_db_version", select_value, "SELECT max(db_version) + 1 FROM t__crsql_clock"},
    /* The triggers name these, and must not call them here. */
    {"crsql_after_insert", run_file, ""},
    {"crsql_after_update", run_file, ""},
    {"crsql_after_delete", run_file, ""},
};

int sqlite3_crsqlite_init(sqlite3 *db, char **message, const sqlite3_api_routines *routines) {
    int code = SQLITE_OK;
    SQLITE_EXTENSION_INIT2(routines);
    for (size_t at = 0; at < sizeof FUNCTIONS / sizeof *FUNCTIONS && !code; at++) {
        code = sqlite3_create_function(db, FUNCTIONS[at].name, -1, SQLITE_UTF8 | SQLITE_INNOCUOUS,
                                       FUNCTIONS[at].argument, FUNCTIONS[at].body, 0, 0);
    }
    return code;
}
