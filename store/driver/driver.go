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

// The types of columns. Rows are ordered by them as the comments say, also in an index.
const (
	Integer Type = iota // int64
	Text                // string in UTF-8, ordered byte by byte
	Bytes               // []byte, ordered byte by byte
)

// MaxNameBytes is the greatest length of a name that [Tx.Reserve] is given, and of a text that [Tx.Notify] is given.
const MaxNameBytes = 2048

// A Column of a table.
//
// Texts and bytes are equal only if all their bytes are: letter case, accents and spaces at the end make a difference.
// An empty one is a value, and is not nil.
type Column struct {
	Name     string
	Type     Type
	Optional bool // a row may have no value here: nil

	// MaxBytes is the greatest length of a Text or Bytes value that the engine stores in the column. It counts bytes,
	// not characters. Every such column of a key or an index has one. It is 0 for an Integer, and for a column without
	// a limit: give that the largest type of your database.
	//
	// A value that only looks for rows can be longer: in the look-ups of a [Read], in the keys of a [Delete], and in
	// those of [Tx.DeleteAll]. Compare it whole. It equals no row, so it must not be cut, and it is no error.
	MaxBytes int
}

// A Table describes rows. Its first Key columns are the primary key.
//
// The names of tables, columns and indexes have at most 32 lower-case ASCII letters and underscores. Some are keywords
// of SQL, so quote them. No two tables or indexes have the same name. A key or an index has at most 16 columns, with at
// most 3,072 bytes together if an Integer counts as 8.
//
// A later release can add tables, indexes, and columns at the end, which are Optional. A row that was
// written before has no value there.
//
// A later release can also raise the MaxBytes of a column, or remove that limit, and says so in docs/run/upgrading.md.
// It never lowers one. If your columns have lengths, compare them with MaxBytes whenever you look for missing tables.
// Widen those that are too short, and leave those that are longer as they are.
type Table struct {
	Name    string
	Columns []Column
	Key     int
	Indexes []*Index

	Partition Partition
}

// A Partition says which rows of a table belong together, for a driver that spreads rows over servers. Other drivers
// ignore it. Rows of all tables with the same names are in one partition, and so are those of a unique index that could
// be equal.
//
// With the zero Partition, all rows are in the common partition. That has definitions and properties, which requests of
// every partition read and few change.
type Partition struct {
	// Names are the positions of the text columns that name a row's partition. They never change.
	Names []int

	// EmptyIsCommon puts a row into the common partition if its last name is empty.
	EmptyIsCommon bool

	// Parent is set instead of Names. A row is then in the partition of the row of this table whose
	// primary key it has in the column ParentKey, which is a part of its own primary key.
	Parent    *Table
	ParentKey int
}

// numbers holds 0 to 63, so that lists of column positions can be slices of it without an allocation. No table has more
// columns.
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

// An Index of a table. A row that has no value in one of the columns is not in it.
type Index struct {
	Name    string
	Columns []int // positions in Table.Columns
	Unique  bool

	// Without makes the index partial: it has only the rows with no value in this column, such as the outbox messages
	// without a receipt. 0 means that the index is not partial.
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

// Add appends a row without values, and returns it for the caller to fill in.
func (r *Rows) Add() []any {
	n := len(r.Values)
	if cap(r.Values)-n < r.Width {
		r.Values = slices.Grow(r.Values, max(n, r.Width)) // append would copy long lists more often
	}
	r.Values = r.Values[:n+r.Width]
	clear(r.Values[n:])
	return r.Values[n:]
}

// A Query says how to find rows: along one index. Queries are made once and never
// change, so a driver can cache its SQL with the *Query as the key.
type Query struct {
	Table *Table
	Index *Index // nil is the primary key

	// A look-up gives values for the first Equal + After columns of the index. In the rows
	// that it finds, the first Equal columns have these values. The next After columns
	// together are greater than theirs, like after a cursor: (a, b) > (x, y). That is also
	// so if the query is Descending. If Equal is 0, the query finds rows of the whole table,
	// after a cursor: After is then at least 1.
	Equal int
	After int

	Descending bool  // the greatest first
	Columns    []int // which columns to return; nil is all

	// Merged returns the rows of all look-ups in one order, which is that of the index's columns
	// after Equal. They are among those that it returns. [Read].Limit is then for all look-ups together. In SQL,
	// that is a UNION ALL of the look-ups with one more ORDER BY and LIMIT.
	Merged bool

	// MaxBytes ends a read with the row that makes its texts and bytes exceed this size, as
	// [BytesOf] counts them. 0 is no such limit. It counts the returned columns of all look-ups together, in
	// the order of the result. That row is still returned, so a large row can't stop a reader. End the read
	// neither sooner nor later, because the engine learns from [Read.Cut] whether there can be more.
	MaxBytes int

	// Lock locks the rows that are found. Until this transaction ends, no other one can lock
	// or change them. What the transaction reads after that, also in the same call, is at
	// least as new as the lock. A driver whose transactions run one after another has
	// nothing to do for it.
	Lock bool

	// Skip, with Lock, leaves out rows that another transaction has locked, and does not wait for
	// them. A driver that can't do so can wait.
	Skip bool

	// Durable says that callers acknowledge or send out what the query finds. Outside of a
	// transaction, the driver returns these rows only if they are as durable as a commit that has
	// returned. A driver whose readers see no other rows has nothing to do for it.
	Durable bool
}

// Order returns the columns of the query's index.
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

// Single reports whether each look-up finds one row at most.
func (q *Query) Single() bool {
	return q.Equal == len(q.Order()) && (q.Index == nil || q.Index.Unique)
}

// A Read carries out one query for a list of look-ups. If the query locks, the driver can sort LookUps first, so that
// all transactions take their locks in one order.
type Read struct {
	*Query
	LookUps Rows // the values of the Equal columns and then of the After columns
	Limit   int  // of rows for each look-up; 0 is no limit
	Found   Rows // in the order of the look-ups, and for each in the order of the index

	// Until is nil, or has a value for each look-up. Rows with a greater value in the first After column, which is an
	// Integer, are not needed. It is a hint, which a driver can ignore. It helps a database whose scans step over
	// deleted rows, or whose rows cross a network: an idle relay uses it to leave out distant timers.
	Until []int64
	// Below is the same hint for a Text: rows with this or a greater value in the first After column are not needed. An
	// empty one says nothing about its look-up.
	Below []string

	// Brief says that other requests share this transaction or wait for it. From this read on, it waits only a moment
	// for a lock, and then fails with a [github.com/countersign/countersign/store.BusyError]. The engine then runs the
	// requests apart, so that only those wait which need the locked row. A driver that waits as long as usual loses no
	// data, but one locked row then holds up unrelated requests. One whose transactions run one after another has
	// nothing to do for it.
	Brief bool

	// Eager says that the lock is for due work, which a stream of writers of the same rows must not
	// keep from running. Unless the read is Brief, the transaction must get its turn among them, and
	// holds the lock when Read returns. A driver whose waits for a lock are fair has nothing to do for it.
	Eager bool

	// Unconfirmed, unless it is nil, lets a Durable query return rows that are not durable yet. A driver that does so
	// sets it. It is a hint, which a driver can ignore.
	Unconfirmed *atomic.Bool
}

// Add appends a row to what was found, and returns it for the driver to fill in. A Read can be
// used again, so the driver must reset Found before it adds the first row.
func (r *Read) Add() []any {
	if r.Found.Values == nil {
		r.Found.Width = len(r.Shown())
		r.Found.Values = make([]any, 0, r.LookUps.Len()*r.Found.Width)
	}
	// Allocate the whole page at once when it will probably be full.
	if n, maxRows := r.Found.Len(), r.LookUps.Len()*r.Limit; n >= 16 && n < maxRows && maxRows <= 8*n {
		r.Found.Values = slices.Grow(r.Found.Values, (maxRows-n)*r.Found.Width)
	}
	return r.Found.Add()
}

// Cut reports whether MaxBytes has ended the read, so that there can be more rows.
func (r *Read) Cut() bool { return r.MaxBytes > 0 && BytesOf(r.Found.Values...) > r.MaxBytes }

// BytesOf returns the size of the texts and bytes among the values.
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

// Compare compares values of the same columns, in the order that an index has.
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

// The kinds of changes. Rows that break a primary key or a unique index are an error. Put and Update
// leave columns as they are that [Change].Table does not have: a later release has written them.
//
// Only the primary key decides which row a Put changes. If another row has its values in a unique index, that is an
// error as for an Insert, and the other row stays as it is. MySQL's ON DUPLICATE KEY UPDATE would change that row, and
// REPLACE would delete it.
const (
	Insert Kind = iota // new rows
	Put                // inserts rows, or sets all columns of those with the same key
	Update             // sets some columns of rows that exist; the engine updates no others
	Delete             // deletes rows if they exist
)

// A Change says how to write rows. Like a [Query], it never changes.
type Change struct {
	Kind  Kind
	Table *Table
	Set   []int // the columns to set, of an Update; if one is in an index, then all of that index, or of the key
}

// Given returns the columns that the rows of a [Write] have: all of them for an Insert or a Put,
// for an Update the key and then those of Set, and for a Delete the key.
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
	// Read fills in what the reads find. Those without look-ups find nothing.
	Read(ctx context.Context, reads ...*Read) error

	// Now returns the database's time, at least to the microsecond: leases, retries and the order of jobs depend on it.
	// It must be the same clock for all processes. In a transaction, don't return the time at which that began: it may
	// have waited for a lock since, and a lease may have ended meanwhile.
	Now(ctx context.Context) (time.Time, error)
}

// A Tx is a transaction. Its reads see its own writes, and no uncommitted ones of others.
//
// After a lock or a reservation, every read must see all that was committed before it was granted, also a read that
// locks nothing. In SQL, that is READ COMMITTED. A level that keeps the snapshot of the first read, as MySQL's default
// does, makes the engine decide on old rows and handle a message twice. Such a level is safe only if the driver runs
// the body again whenever the snapshot is older than a change of what the transaction locks or reserves.
type Tx interface {
	// Reader reads one state of the database in each call, except that it takes its locks first: see Query.Lock.
	Reader

	// Write carries out the writes in their order. Those without rows are left out. A
	// driver can keep them until the next read or the commit: then that fails.
	Write(ctx context.Context, writes ...Write) error

	// DeleteAll deletes the rows whose key begins with these values, and returns how
	// many there were.
	DeleteAll(ctx context.Context, t *Table, key ...any) (int, error)

	// Reserve waits until no other transaction has reserved the name. It is for a row
	// that does not exist yet, so that it can't be locked. If NUL bytes divide the name into three
	// parts or more, the second and third are the names of its [Partition]. It has at most
	// [MaxNameBytes]. The name stays reserved until the transaction ends, which can reserve it again.
	// A driver can reserve a hash of the name instead.
	Reserve(ctx context.Context, name string) error

	// Notify sends a text to those who watch the database, in all processes, after the
	// commit. It can get lost. It is UTF-8 without NUL, and has at most [MaxNameBytes].
	Notify(text string)
}

// A Guesser is a transaction that can save look-ups: it writes on the condition that some rows
// are still as they were seen last. A driver need not have it.
type Guesser interface {
	Tx

	// Guess carries out the writes, and the body returns at once. If one of the rows in same is
	// not exactly what it was, is locked, or if a new row exists already, it writes nothing and
	// returns false. Then the transaction goes on as if it had not been called. A driver can
	// commit in the same round trip.
	Guess(ctx context.Context, same []Same, writes ...Write) (bool, error)
}

// A LooseGuesser is a [Guesser] that can obey [Same].Compared. Relays keep their leases in the rows of owners, so with
// any other Guesser, most commits of an owner with effects must read first.
type LooseGuesser interface {
	Guesser

	// GuessesLoosely reports whether the transaction obeys [Same].Compared. If not, the engine always leaves Compared
	// at 0.
	GuessesLoosely() bool
}

// Same lists whole rows of one table that must be unchanged for a [Guesser] to write.
type Same struct {
	Table *Table
	Rows
	Lock bool // the guess also fails if another transaction has locked one of the rows

	// Compared, with Lock, is how many of the first columns must be unchanged. 0 is all. An Update of these rows sets
	// each later column only if that has no value once the row is locked, like COALESCE(stored, given) in SQL. The
	// driver can call the guess wrong if only some of the later columns that it sets have a value.
	Compared int
}

// A Driver is an open database.
//
// Every error says that nothing was written and is one of those that package
// [github.com/countersign/countersign/store] describes, except for an
// [*UnknownOutcomeError]. An error that a body returns itself is returned as it is.
//
// All methods can be called concurrently, also after the driver was closed. The context is the user's
// and can be nil: check it with [github.com/countersign/countersign/store.CheckContext].
type Driver interface {
	// Reader reads one state of the database in each call: what others commit meanwhile
	// is not seen.
	Reader

	// Writable returns the error of a transaction that can't begin: because the store is
	// closed or read-only, the context has ended, or the context is that of a user's
	// transaction, which would wait for itself: then it is store.ErrNestedTransaction.
	// It does not wait. The engine itself recognises the contexts of engine.InTx.
	Writable(ctx context.Context) error

	// Transact calls body in a transaction and commits it if body returns nil. If ctx
	// ends before the commit begins, the driver can give up, and nothing is written.
	//
	// Transactions can run concurrently if they don't see each other's uncommitted writes.
	// If two insert the same row, the driver rolls back the later one and calls its body
	// again. It does so after a deadlock, too. So body must set everything anew.
	//
	// A server can end a transaction by itself, as after a deadlock. No later statement of that
	// transaction may then be committed, also not one by one, and Transact must not return nil
	// unless it has run the body again from its beginning.
	//
	// What body has read must be as durable as a commit, also if it writes nothing: it may have
	// found a duplicate. Otherwise the error is an [*UnknownOutcomeError]. Only a transaction that
	// writes nothing and passes over locked rows is exempt, because it is a poll.
	Transact(ctx context.Context, body func(ctx context.Context, tx Tx) error) error

	// Watch is called before somebody waits for what other processes write. It returns
	// how long to wait until looking again. The driver can begin to listen, and then
	// calls heard with each text of [Tx.Notify], and with "" if it may have missed some.
	// A reader that waits notices only when it looks again that the driver was closed. If
	// that can take long, call heard with "" when the driver is closed. It returns the same
	// errors as Writable.
	Watch(ctx context.Context, heard func(text string)) (time.Duration, error)
}

// UnknownOutcomeError says that it is not known whether a transaction was committed. Return it without repeating the
// transaction.
type UnknownOutcomeError struct{ Err error } // the database's error

func (e *UnknownOutcomeError) Error() string {
	return "driver: it is not known whether the transaction was committed: " + e.Err.Error()
}

// Unwrap returns the database's error.
func (e *UnknownOutcomeError) Unwrap() error { return e.Err }

// ExistsError says that a transaction could not insert a row, because another transaction has
// inserted it meanwhile. A driver first tries again. If that does not help, it returns this error
// wrapped in a [github.com/countersign/countersign/store.BusyError].
type ExistsError struct {
	Table string
	Err   error // the database's
}

func (e *ExistsError) Error() string {
	return fmt.Sprintf("driver: a new row of table %s exists already: %v", e.Table, e.Err)
}

// Unwrap returns the database's error.
func (e *ExistsError) Unwrap() error { return e.Err }
