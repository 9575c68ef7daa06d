// Package sqlite stores everything in a SQLite file, through modernc.org/sqlite. Several processes can use one file at the
// same time.
//
// Start with these:
//
//   - [Open] opens a file, and returns the [Store] that you pass to the other packages.
//   - [Store.InTx] runs your own statements and the library's in one transaction.
//   - A [Tx] has that transaction in its field SQL, and [Tx.Record] records a job in it.
//
// For example:
//
//	db, err := sqlite.Open(ctx, "shop.db", nil)
//	if err != nil {
//		return err
//	}
//	defer db.Close()
//
//	err = db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
//		if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders (id) VALUES (?)", order.ID); err != nil {
//			return err
//		}
//		return tx.Record(ctx, "send-invoice", order.ID, order)
//	})
//
// The guide is docs/run/sqlite.md.
//
// # Methods
//
// [Store] and [Tx] have more methods for messages, jobs, owners, events and operators than go doc
// shows here. Package [github.com/countersign/countersign/store] lists them all:
//
//	go doc github.com/countersign/countersign/store
//
// # Open or New
//
//   - [Open] creates the file and its tables, and has its own connections.
//   - [New] works on your *sql.DB, which it does not close. Call [Migrate] before.
//   - [Store.Tx] works in a transaction that you began and will commit.
//
// This package registers the driver "sqlite". If your program has a SQLite driver already, use
// [github.com/countersign/countersign/store/sqlite/sqlitedb], which registers none.
//
// # Durability
//
// The file is in WAL mode, and every commit is synced (synchronous=FULL, and fullfsync on
// macOS). So what was committed survives a killed process and a power failure.
//
// Concurrent requests of one kind, such as commits or appends, share a transaction and its sync.
// Each keeps its own result. If the transaction fails, the store repeats its halves until it has
// found the request that fails. [Store.InTx], and so once.Do, has a transaction of its own.
//
// # Connections
//
// A store from [Open] keeps up to 32 readers under load, and four otherwise. If you limit its pool with
// SetMaxOpenConns, it keeps no reader, so each read takes more CPU time. It raises a limit of one connection to two.
//
// # A full disk
//
// Every transaction that finds no space raises the monitor's alert for a minute. That includes a quota of the file
// system or of PRAGMA max_page_count, and a statement that has used up the temporary space. The store does not see the
// errors of your own statements and commits in a transaction that you have begun yourself.
//
// # Contexts
//
// A request waits for earlier writers, at most for [Options.BusyTimeout]. If its context
// ends while it waits, nothing is written.
//
// Once its transaction has begun, the context can't stop it any more. The caller then gets
// the result, or an unknown outcome ([countersign.ErrUnknownOutcome]) if another caller's
// goroutine is writing the transaction.
//
// # Waiting for events
//
// An append wakes the readers that wait on the same [Store]. Readers on other stores and
// in other processes look for new events ten times a second.
//
// # What requests cost
//
// Events have an index for each of: number, type, source, source type, stream type, stream
// id and tag. A filter uses one index, the first that applies of source, stream id, tags,
// types, stream type and source type, and compares the rest. So the cost depends on what
// that index finds, and not on the size of the log.
//
// DropNamespace and EraseOwner delete about 2,000 rows in each transaction, so
// other writers get their turn. Inside a transaction of yours, they wait for all of it.
// Until these calls have finished, appends to the namespace get a retryable error, and an export is refused. After a
// crash, repeat the call, or let retention finish it.
//
// Times are those of the host.
package sqlite
