/* An extension whose lower() also converts the letters of Latin-1, as that of ICU does. */
#include <sqlite3ext.h>
SQLITE_EXTENSION_INIT1

static void convert(sqlite3_context *context, int count, sqlite3_value **values) {
    unsigned char *text;
    (void)count;
    if (sqlite3_value_type(values[0]) == SQLITE_NULL) return;
    text = (unsigned char *)sqlite3_mprintf("%s", sqlite3_value_text(values[0]));
    for (int at = 0; text[at]; at++) {
        int is_latin = at > 0 && text[at - 1] == 0xc3 && text[at] < 0x9f;
        if (is_latin || (text[at] >= 'A' && text[at] <= 'Z')) text[at] += 32;
    }
    sqlite3_result_text(context, (char *)text, -1, sqlite3_free);
}

int sqlite3_extension_init(sqlite3 *db, char **message, const sqlite3_api_routines *routines) {
    int flags = SQLITE_UTF8 | SQLITE_DETERMINISTIC | SQLITE_INNOCUOUS;
    SQLITE_EXTENSION_INIT2(routines);
    (void)message;
    return sqlite3_create_function(db, "lower", 1, flags, 0, convert, 0, 0);
}
