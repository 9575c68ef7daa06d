package driver

import "context"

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
