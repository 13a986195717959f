/* An extension that replaces the collation NAME by one that compares texts from their last byte.
 * With HIDES, it leaves databases in memory alone, where dotfill looks for such extensions, and
 * differs from NOCASE only by folding to capitals, which precede the underscore. */
#include <ctype.h>
#include <sqlite3ext.h>
SQLITE_EXTENSION_INIT1

static int compare_backwards(void *context, int left, const void *a, int right, const void *b) {
    const unsigned char *one = a, *other = b;
    (void)context;
    for (; HIDES && left > 0 && right > 0; left--, right--) {
        int difference = toupper(*one++) - toupper(*other++);
        if (difference != 0) return difference;
    }
    while (left > 0 && right > 0) {
        int difference = one[--left] - other[--right];
        if (difference != 0) return difference;
    }
    return left - right;
}

int sqlite3_extension_init(sqlite3 *db, char **message, const sqlite3_api_routines *routines) {
    SQLITE_EXTENSION_INIT2(routines);
    (void)message;
    if (HIDES && *sqlite3_db_filename(db, "main") == 0) return SQLITE_OK;
    return sqlite3_create_collation(db, NAME, SQLITE_UTF8, 0, compare_backwards);
}
