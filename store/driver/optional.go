package driver

import "context"

// A Savepointer is a transaction that can undo a part of its writes. With it, once.In undoes a handler that fails, and the rest of the
// transaction goes on. The engine also uses savepoints to notice that a statement of the user's has ended the transaction.
//
// Implement it on your [Tx], or on the driver that you pass to engine.Join. A driver need not have it.
type Savepointer interface {
	// Savepoint sets a savepoint after all writes so far, also those that the driver has not sent yet. Savepoints nest, and end in the
	// reverse order of their beginnings. In SQL, give each one a new name. It returns the context for the writes that follow, which is
	// usually ctx.
	Savepoint(ctx context.Context) (context.Context, Savepoint, error)
}

// A Savepoint is ended by a Release that succeeds, or by Rollback. Both fail if the transaction has ended: with store.ErrTxDone,
// unless the driver knows a better reason.
//
// engine.InTx passes them the context of the whole transaction. After engine.Join they get that of once.In, and must also work when it
// has ended. There, a database without savepoints can end the whole transaction in place of a rollback. Its Savepoint is then also a
// once.Database[once.Tx], whose transactions store the handler's refusal.
type Savepoint interface {
	// Release keeps what was written since the savepoint.
	Release(ctx context.Context) error

	// Rollback undoes what was written since the savepoint, also after a statement has failed. cause says why, and is nil after a
	// panic. It returns an error if the transaction can't go on, or if cause is a conflict with another transaction.
	Rollback(ctx context.Context, cause error) error
}

// A Purger is a transaction that can delete rows in the step that finds them, like DELETE … RETURNING. Retention uses
// it for the rows that nothing else refers to. A driver need not have it: the engine then locks and reads those rows
// before it deletes them by their keys.
type Purger interface {
	Tx

	// Purge deletes the rows that the purges find, and returns them in Found, in any order. It sees the earlier writes
	// of the transaction. The deleted rows stay locked, and a rollback brings them back.
	//
	// It must not wait for a row that another transaction has locked or changed. It leaves that row, and does not
	// return it.
	Purge(ctx context.Context, purges ...Purge) error
}

// A Purge says which rows to delete.
type Purge struct {
	// Read has either any number of different primary keys, or one range of an index, which is a look-up with After
	// columns and a Limit. Its query has Lock and Skip, and no other option but Columns. It has no hints.
	*Read

	// AtMost are further conditions. A row that fails one stays, and does not count towards the Limit.
	AtMost []Bound
}

// A Bound is the greatest value that a column may have. A row without a value in that column is beyond the bound. A
// bound on the first After column of a range also ends the scan.
type Bound struct {
	Column int
	Value  any // an int64 or a string
}

// A Sizer is a [Driver] that can tell how large its tables are, for countersign status, the console and the metrics. A driver need not
// be one: the engine then counts the rows of small tables, and shows all other sizes as unknown.
type Sizer interface {
	// Sizes returns the size of each table, in the same order. Every process with metrics calls it about once a minute, so its cost
	// must not grow with the tables: ask the database's catalogue, or take a sample. What the user has no right to see is unknown,
	// and no error. It writes nothing.
	Sizes(ctx context.Context, tables []*Table) ([]Size, error)
}

// A Size is that of one table. A negative number is unknown.
type Size struct {
	Rows  int64
	Bytes int64 // with the table's indexes, and with the free space inside them

	RowsEstimated, BytesEstimated bool
}

// An IntegrityChecker is a [Driver] whose database can check its own files, for countersign verify. A driver need not be one: the
// engine then checks only the records that it can read.
type IntegrityChecker interface {
	// CheckIntegrity returns one line for each problem, and none if the files are sound. Damage is a problem, and no error.
	// It writes nothing, and must not hold up those who write.
	CheckIntegrity(ctx context.Context) (problems []string, err error)
}

// A WriteWatcher is a [Driver] on whose database a small write can succeed while others fail, as on a full disk with room in some pages.
// A driver need not be one: alerts then go by the small write that each process makes once a minute.
type WriteWatcher interface {
	// RecentWriteError returns the error of a transaction that has failed in that way within the last minute, or nil. It must not block.
	RecentWriteError() error
}
