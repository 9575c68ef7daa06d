package driver

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// A Type is the type of a column.
type Type uint8

// The types of columns. Each comment gives the Go type of the values, and how queries and indexes must order them.
const (
	Integer Type = iota // int64
	Text                // string in UTF-8, ordered byte by byte
	Bytes               // []byte, ordered byte by byte
)

// MaxNameBytes is the maximum length of a name passed to [Tx.Reserve], and of a text passed to [Tx.Notify].
const MaxNameBytes = 2048

// A Column describes one column of a [Table].
//
// Two Text or Bytes values are equal only if all their bytes are: letter case, accents and trailing spaces make a
// difference. An empty string or byte slice is a value, and is not nil (NULL).
type Column struct {
	Name     string
	Type     Type
	Optional bool // the column is nullable: a row may have nil here

	// MaxBytes is the maximum length of a Text or Bytes value that the engine stores in the column. It counts bytes,
	// not characters. Every Text or Bytes column of a key or an index has such a limit. MaxBytes is 0 for an Integer,
	// and for a column without a limit: give that column the largest type of your database.
	//
	// A value that is only used to find rows can be longer: in the look-ups of a [Read], in the keys of a [Delete], and
	// in the keys of [Tx.DeleteAll]. Compare such a value whole. It matches no row, so it must not be truncated, and it
	// is no error.
	MaxBytes int
}

// A Table describes a table that the driver must store for the engine. Its first Key columns are the primary key.
//
// The names of tables, columns and indexes have at most 32 lower-case ASCII letters and underscores. Some are keywords
// of SQL, so quote them. No two tables or indexes have the same name. A key or an index has at most 16 columns, with at
// most 3,072 bytes together if an Integer counts as 8.
//
// A later release can add tables and indexes, and can append Optional columns to a table. A row that was written
// earlier has nil in the new columns.
//
// A later release can also raise the MaxBytes of a column, or remove that limit, and says so in docs/run/upgrading.md.
// It never lowers a limit. If your columns have lengths, compare them with MaxBytes whenever you look for missing
// tables. Widen the columns that are too short, and leave longer ones as they are.
type Table struct {
	Name    string
	Columns []Column
	Key     int
	Indexes []*Index

	Partition Partition
}

// A Partition says how to shard a table's rows, for a driver that spreads them over several servers. Other drivers
// ignore it. The values of some text columns form a row's shard key. Rows with equal shard keys are in one partition
// (shard), even if they are in different tables. Rows that could conflict in a unique index are always in one
// partition.
//
// The zero Partition puts all rows of the table into the common partition, which holds definitions and store-wide
// properties. Requests of every partition read that data, and few requests change it.
type Partition struct {
	// Names lists the text columns that form the table's shard key, by their positions in the table. A row's values in
	// these columns never change.
	Names []int

	// EmptyIsCommon exempts a row from sharding if its last shard key column (see Names) is empty. Such a row goes into
	// the common partition, the shard that holds the store-wide data.
	EmptyIsCommon bool

	// Parent, if not nil, is the table of this table's parent rows. Each row is then stored in the same partition
	// (shard) as its parent row, and Names is not set.
	//
	// ParentKey is the position of the foreign key column, which holds the parent row's primary key. That column is a
	// part of the child row's primary key.
	Parent    *Table
	ParentKey int
}

// numbers holds 0 to 63, so that lists of column positions can be slices of it without an allocation. No table has more
// than 64 columns.
var numbers = func() (all [64]int) {
	for i := range all {
		all[i] = i
	}
	return all
}()

// PrimaryKey returns the positions of the columns of the primary key.
func (t *Table) PrimaryKey() []int { return numbers[:t.Key:t.Key] }

// All returns the positions of all columns.
func (t *Table) All() []int { return numbers[:len(t.Columns):len(t.Columns)] }

// An Index is a secondary index of a table. It leaves out the rows that have nil in any of its columns.
type Index struct {
	Name    string
	Columns []int // positions in Table.Columns
	Unique  bool

	// Without makes the index partial: it has only the rows in which one column is NULL. Without is that column's
	// position in the table, or 0 if the index is not partial. For example, an index can have only the outbox messages
	// whose outcome is not recorded yet.
	Without int
}

// Rows holds rows of Width values each in one flat slice, row after row. A value is an int64, a string, a []byte or
// nil.
type Rows struct {
	Width  int
	Values []any
}

// Len returns the number of rows.
func (r *Rows) Len() int {
	if r.Width == 0 {
		return 0
	}
	return len(r.Values) / r.Width
}

// Row returns the row with the index i. It shares memory with r.
func (r *Rows) Row(i int) []any { return r.Values[i*r.Width : (i+1)*r.Width] }

// Add appends a row of nil values, and returns it for the caller to fill in.
func (r *Rows) Add() []any {
	n := len(r.Values)
	if cap(r.Values)-n < r.Width {
		r.Values = slices.Grow(r.Values, max(n, r.Width)) // doubles the capacity; append would copy more often
	}
	r.Values = r.Values[:n+r.Width]
	clear(r.Values[n:])
	return r.Values[n:]
}

// A Query describes how to find rows of a table through one index. Queries are created once and never change, so a
// driver can cache its SQL with the *Query as the key.
type Query struct {
	Table *Table
	Index *Index // the index to search; nil means the primary key

	// Equal and After define the query's WHERE clause, as numbers of index columns. The first Equal columns must equal
	// the query's parameters. The next After columns must together be greater than the remaining parameters, as in
	// keyset pagination. For an index (a, b, c), Equal 1 and After 2 mean:
	//
	//	WHERE a = ? AND (b, c) > (?, ?)
	//
	// Each row of [Read].LookUps supplies these Equal + After parameters. The comparison is the same if the query is
	// Descending. If Equal is 0, the query finds rows of the whole table after a cursor, and After is at least 1.
	Equal int
	After int

	Descending bool  // return the rows in descending index order
	Columns    []int // positions of the columns to return; nil means all columns

	// Merged combines the results for all sets of query parameters ([Read].LookUps) into one sorted list. In SQL, that
	// is a UNION ALL with one more ORDER BY and LIMIT. So [Read].Limit applies to the whole list.
	//
	// The list is sorted by the index columns that follow the first Equal ones, which are compared for equality. The
	// query always returns these sort columns.
	Merged bool

	// MaxBytes limits the size of a read's result; 0 is no limit. The driver adds up the lengths of the returned Text
	// and Bytes values with [BytesOf], row by row in the order of the result. It keeps one total for the whole read,
	// across all of Read.LookUps.
	//
	// The driver stops after the row that takes the total above MaxBytes. It still returns that row, so a reader makes
	// progress even if one row exceeds the limit. Stop neither sooner nor later: the engine compares the total with
	// MaxBytes ([Read.Cut]) to learn whether there can be more rows.
	MaxBytes int

	// Lock locks the rows that the query finds. Until this transaction ends, no other one can lock or change them.
	// Whatever the transaction reads afterwards, even in the same call, is at least as new as the lock. A driver whose
	// transactions run one after another can ignore Lock.
	Lock bool

	// Skip, with Lock, leaves out rows that another transaction has locked instead of waiting for them, like SKIP
	// LOCKED. A driver that can't skip rows may wait.
	Skip bool

	// Durable requires a read outside of a transaction to return only rows that a crash or a failover can't undo. The
	// rows must be as durable as a commit that has returned. The engine sets Durable if its caller will acknowledge or
	// send messages based on the result. A driver whose readers never see less durable rows can ignore Durable.
	Durable bool
}

// Order returns the positions of the columns of the query's index, by which the rows are sorted.
func (q *Query) Order() []int {
	if q.Index != nil {
		return q.Index.Columns
	}
	return q.Table.PrimaryKey()
}

// Shown returns the positions of the columns that the query returns.
func (q *Query) Shown() []int {
	if q.Columns != nil {
		return q.Columns
	}
	return q.Table.All()
}

// Single reports whether each look-up (one set of query parameters) finds at most one row, because it gives all columns
// of the primary key or of a unique index.
func (q *Query) Single() bool {
	return q.Equal == len(q.Order()) && (q.Index == nil || q.Index.Unique)
}

// A Read is a request to run one query, once for each set of parameters in LookUps. It also receives the result. If the
// query locks rows, the driver may sort LookUps first, so that all transactions take their locks in one order.
type Read struct {
	*Query
	// LookUps holds the query's parameters. The driver runs the query once for each row, which is called a look-up. A
	// row begins with Query.Equal values for the equality conditions. It ends with Query.After values, which are the
	// cursor for keyset pagination.
	LookUps Rows
	Limit   int  // the maximum number of rows to return for each look-up; 0 is no limit
	Found   Rows // the result rows, in the order of the look-ups, and for each look-up in the order of the index

	// Until is an optional upper bound that lets a driver end an index range scan early. It is nil, or has one
	// inclusive bound for each set of query parameters in LookUps. The bound applies to the first index column after
	// the Query.Equal columns, which is an Integer. It is only a hint: the engine does not need rows above the bound,
	// but a driver can still return them.
	//
	// The hint helps a database whose scans step over deleted rows, or whose rows cross a network. For example, an idle
	// outbox relay uses it to leave out timers that are due far in the future.
	Until []int64
	// Below is an optional hint that lets a driver end a range scan over a Text column early. It has one exclusive
	// upper bound for each set of query parameters in LookUps, where "" sets no bound. The bound applies to the range's
	// first column (the first After column). The engine does not need rows at or above the bound, but a driver can
	// still return them.
	Below []string

	// Brief asks for a short lock timeout, from this read until the transaction ends. A longer wait for a lock fails
	// with a [github.com/countersign/countersign/store.BusyError].
	//
	// The engine sets Brief if other requests share this transaction or wait for it. After a timeout, it runs the
	// requests in separate transactions, so that only those that need the locked row wait. A driver that keeps its
	// usual timeout loses no data, but one locked row then holds up unrelated requests. A driver whose transactions run
	// one after another can ignore Brief.
	Brief bool

	// Eager says that this read must not be starved of its row locks. It must get them even if other transactions keep
	// writing the same rows, and must hold them when Read returns. The engine sets Eager if a due job or outbox message
	// depends on the read.
	//
	// If Brief is set too, its short lock timeout takes precedence. A driver whose lock waits are always fair can
	// ignore Eager.
	Eager bool

	// Unconfirmed, if not nil, lets the driver return rows that are not durable yet, even if Query.Durable is set. An
	// example is a row that a standby has not confirmed. If the driver returns such rows, it stores true in
	// Unconfirmed. A driver can ignore Unconfirmed, and return only durable rows.
	Unconfirmed *atomic.Bool
}

// Add appends a row to r.Found, and returns it for the driver to fill in. A Read can be used again, so the driver must
// reset Found before it adds the first row.
func (r *Read) Add() []any {
	if r.Found.Values == nil {
		r.Found.Width = len(r.Shown())
		r.Found.Values = make([]any, 0, r.LookUps.Len()*r.Found.Width)
	}
	// If the result will probably reach its row limit, allocate space for all remaining rows at once.
	if n, maxRows := r.Found.Len(), r.LookUps.Len()*r.Limit; n >= 16 && n < maxRows && maxRows <= 8*n {
		r.Found.Values = slices.Grow(r.Found.Values, (maxRows-n)*r.Found.Width)
	}
	return r.Found.Add()
}

// Cut reports whether the result has exceeded the size limit MaxBytes, which ends a read early. More matching rows can
// then exist.
func (r *Read) Cut() bool { return r.MaxBytes > 0 && BytesOf(r.Found.Values...) > r.MaxBytes }

// BytesOf returns the total length in bytes of the strings and byte slices among the values.
func BytesOf(values ...any) (n int) {
	for _, v := range values {
		switch v := v.(type) {
		case string:
			n += len(v)
		case []byte:
			n += len(v)
		}
	}
	return n
}

// Compare compares two rows with the same columns, column by column, in the order in which an index sorts them.
func Compare(a, b []any) int {
	for i := range min(len(a), len(b)) {
		c := 0
		switch x := a[i].(type) {
		case int64:
			c = cmp.Compare(x, b[i].(int64))
		case string:
			c = strings.Compare(x, b[i].(string))
		case []byte:
			c = bytes.Compare(x, b[i].([]byte))
		}
		if c != 0 {
			return c
		}
	}
	return cmp.Compare(len(a), len(b))
}

// A Kind says what a [Change] does with its rows: insert, put, update or delete them.
type Kind uint8

// The kinds of changes that a write can make to a table. Writing a row that violates a primary key or a unique index is
// an error. The stored table can have columns that [Change].Table does not list, because a later release of this
// library has added them. Put and Update must leave those columns unchanged.
//
// Only the primary key decides which row a Put changes. If another row has the same values in a unique index, that is
// an error as for an Insert, and the other row stays as it is. MySQL's ON DUPLICATE KEY UPDATE would change that row,
// and REPLACE would delete it.
const (
	Insert Kind = iota // inserts new rows
	Put                // upserts: inserts rows, or sets all columns of existing rows with the same primary key
	Update             // sets some columns of existing rows; the engine never updates a missing row
	Delete             // deletes rows if they exist
)

// A Change describes a write statement without its rows: the operation, the table and the columns to set. It is never
// modified after its creation.
type Change struct {
	Kind  Kind
	Table *Table
	// Set has the positions of the columns that an Update sets. An Update that sets an indexed column supplies that
	// index's whole new entry: each column of the index is in Set or in the primary key.
	Set []int
}

// Given returns the positions of the table columns for which each row of a [Write] has values. An Insert or a Put has
// all columns. An Update has the primary key, followed by the columns in Set. A Delete has only the primary key.
func (c *Change) Given() []int {
	switch c.Kind {
	case Update:
		return append(c.Table.PrimaryKey(), c.Set...)
	case Delete:
		return c.Table.PrimaryKey()
	}
	return c.Table.All()
}

// A Write is a [Change] together with the rows that it applies to.
type Write struct {
	*Change
	Rows
}

// A Reader reads from the database.
type Reader interface {
	// Read runs each read's query, and stores the resulting rows in its Found. A read with empty LookUps finds nothing.
	Read(ctx context.Context, reads ...*Read) error

	// Now returns the database's time, at least to the microsecond: leases, retries and the order of jobs depend on it.
	// All processes must get the same clock. In a transaction, don't return the transaction's start time: it may have
	// waited for a lock since, and a lease may have ended meanwhile.
	Now(ctx context.Context) (time.Time, error)
}

// A Tx is a database transaction. Its reads see its own writes, and no uncommitted writes of other transactions.
//
// After the transaction has locked a row, or a name with Reserve, every read must see all that was committed before
// that lock was granted. That applies even to a read that locks nothing. In SQL, that is READ COMMITTED.
//
// Some isolation levels, such as MySQL's default, keep the snapshot of the first read. The engine would then see old
// rows, and handle a message twice. Such a level is safe only if the driver detects that a locked row, or the data
// under a locked name, has changed since the snapshot. The driver must then run the transaction's body again.
type Tx interface {
	// Reader reads one consistent snapshot of the database in each call. A call that locks rows takes its locks first,
	// and then reads: see Query.Lock.
	Reader

	// Write executes the writes in their order, and skips those without rows. A driver can buffer the writes until the
	// next read or the commit. If a buffered write fails, that read or commit returns the error.
	Write(ctx context.Context, writes ...Write) error

	// DeleteAll deletes the rows of t whose primary key begins with the values in key, and returns how many it deleted.
	DeleteAll(ctx context.Context, t *Table, key ...any) (int, error)

	// Reserve takes an exclusive advisory lock on a name, and waits while another transaction holds that lock. The
	// engine uses it in place of a row lock, for a row that does not exist yet. The lock lasts until the transaction
	// ends, and the same transaction can take it again.
	//
	// The name has at most [MaxNameBytes], and a driver can lock a hash of it instead. To find the lock's shard, split
	// the name at NUL bytes. If there are three parts or more, the second and third are the shard key: see [Partition].
	Reserve(ctx context.Context, name string) error

	// Notify sends a notification after the commit to the callers of [Driver.Watch] in all processes. The notification
	// may get lost. Its text is UTF-8 without NUL, and has at most [MaxNameBytes].
	Notify(text string)
}

// A Guesser is a transaction that supports optimistic writes, which save the engine a read: it writes on the condition
// that some rows are still as the engine last saw them. Implementing it is optional.
type Guesser interface {
	Tx

	// Guess is a compare-and-swap: it executes the writes only if the rows listed in same are unchanged in the
	// database. It writes nothing and returns false if such a row differs or is locked, or if a row to insert exists
	// already. The transaction then continues as if Guess had not been called. After a successful Guess, the
	// transaction's body returns at once, so a driver can commit in the same round trip.
	Guess(ctx context.Context, same []Same, writes ...Write) (bool, error)
}

// A LooseGuesser is a transaction whose compare-and-swap writes ([Guesser]) can compare only the first columns of a
// row, and ignore changes in the others. [Same].Compared says how many columns to compare.
//
// This saves reads when package durable commits a change of a stateful object, such as an order. Leasing the object's
// outbox messages also changes its row. So if all columns are compared, most commits of an object with outbox messages
// must read the row first.
type LooseGuesser interface {
	Guesser

	// GuessesLoosely reports whether the transaction supports compare-and-swap writes that check only a row's first
	// columns, as [Same].Compared requests. If it returns false, the engine always leaves Compared at 0, which checks
	// all columns.
	GuessesLoosely() bool
}

// Same is a condition of an optimistic write by [Guesser.Guess]: it lists whole rows of one table that must still have
// these values.
type Same struct {
	Table *Table
	Rows
	// Lock makes Guesser.Guess also refuse to write if another transaction has locked one of these rows.
	Lock bool

	// Compared is how many leading columns of each row a compare-and-swap write checks for changes. 0 checks all
	// columns. Compared is used together with Lock.
	//
	// An Update of these rows must not overwrite a value in an unchecked column. It sets such a column only if the
	// stored value is nil once the row is locked, like COALESCE(stored, given) in SQL. The unchecked columns that the
	// Update sets may be partly nil and partly filled. In that case, Guess may return false instead.
	Compared int
}

// A Driver is an open database. A backend implements it, and the engine builds a store on it.
//
// Every error except an [*UnknownOutcomeError] means that nothing was written, and is one of the errors that package
// [github.com/countersign/countersign/store] describes. An error that a transaction's body returns itself is returned
// as it is.
//
// All methods can be called concurrently, even after the driver was closed. The context comes from the user and can be
// nil: check it with [github.com/countersign/countersign/store.CheckContext].
type Driver interface {
	// Reader reads one consistent snapshot of the database in each call, and does not see what other transactions
	// commit during the call.
	Reader

	// Writable checks, without waiting, whether a transaction could begin. It returns an error if the store is closed
	// or read-only, or if the context has ended. It returns store.ErrNestedTransaction if the context belongs to a
	// user's open transaction, which would wait for itself. The engine itself recognises the contexts of engine.InTx.
	Writable(ctx context.Context) error

	// Transact calls body in a transaction and commits it if body returns nil. If ctx
	// ends before the commit begins, the driver can give up, and nothing is written.
	//
	// Transactions can run concurrently if they don't see each other's uncommitted writes. If two insert the same row,
	// the driver rolls back the later one and calls its body again. It does so after a deadlock, too. So body must set
	// all its results anew in each call.
	//
	// A server can end a transaction by itself, as after a deadlock. No later statement of that transaction may then be
	// committed, not even one by one, and Transact must not return nil unless it has run the body again from its
	// beginning.
	//
	// What body has read must be as durable as a commit, even if it writes nothing, because it may have found that a
	// request is a duplicate. Otherwise the error is an [*UnknownOutcomeError]. Only a transaction that writes nothing
	// and skips locked rows is exempt, because it is a poll.
	Transact(ctx context.Context, body func(ctx context.Context, tx Tx) error) error

	// Watch returns the interval at which to poll the database, and may start listening for notifications. The engine
	// calls it before waiting for writes of other processes. Watch returns the same errors as Writable.
	//
	// A driver that listens calls heard with each text of [Tx.Notify], and with "" if it may have missed some. A
	// waiting caller notices only at its next poll that the driver was closed. If that can take long, call heard with
	// "" when the driver is closed.
	Watch(ctx context.Context, heard func(text string)) (time.Duration, error)
}

// UnknownOutcomeError says that it is not known whether a transaction was committed. A driver must return it without
// retrying the transaction.
type UnknownOutcomeError struct{ Err error } // Err is the database's error

func (e *UnknownOutcomeError) Error() string {
	return "driver: it is not known whether the transaction was committed: " + e.Err.Error()
}

// Unwrap returns the database's error.
func (e *UnknownOutcomeError) Unwrap() error { return e.Err }

// ExistsError says that a transaction could not insert a row, because another transaction has inserted it meanwhile. A
// driver first retries the transaction. If that does not help, it returns this error wrapped in a
// [github.com/countersign/countersign/store.BusyError].
type ExistsError struct {
	Table string
	Err   error // the database's error
}

func (e *ExistsError) Error() string {
	return fmt.Sprintf("driver: a new row of table %s exists already: %v", e.Table, e.Err)
}

// Unwrap returns the database's error.
func (e *ExistsError) Unwrap() error { return e.Err }
