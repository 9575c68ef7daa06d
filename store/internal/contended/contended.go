// Package contended lets a transaction hold a row that all processes need for as short a time as possible. Claims use it for the row of
// a job kind. No guarantee depends on it: on a driver without it, they lock that row as usual, and poll while it is taken.
package contended

import (
	"errors"
	"time"

	"github.com/countersign/countersign/store/driver"
)

// MaxQueues is the greatest number of names for [Tx.Enqueue]. A server has room for a limited number of locks.
const MaxQueues = 32

// A Tx is a [driver.Tx] of the store's own, on a server that can skip locked rows at no cost. Its reads that lock and skip obey
// [driver.Read].Until.
//
// After Enqueue or Require, a row that stays locked for more than a moment fails the transaction with a
// [github.com/countersign/countersign/store.BusyError]. Its holder can be anybody, and may keep it for long.
type Tx interface {
	// LimitIdleTime makes the server roll the transaction back if it hears nothing from this process for so long. The driver then
	// runs the body again. The first attempt also waits longer for its locks than usual. Call it before the first read.
	LimitIdleTime(time.Duration)

	// ExpectRivals makes the first attempt wait longer for its locks, as LimitIdleTime does, and keeps the usual idle
	// time. Call it before the first read.
	ExpectRivals()

	// ExpectSlowWork gives the transaction the longest idle time, for a body that reads much or calls a user's code.
	// Call it before the first read.
	ExpectSlowWork()

	// Enqueue makes the next read wait until all transactions have ended that have asked for one of the names earlier. Row locks are
	// not fair in this way. From then on, Now returns the time of its call.
	Enqueue(names []string)

	// Require lets the transaction commit only if a condition holds. Otherwise the driver runs the body again. It locks the rows in
	// the round trip of the commit, so call it last.
	Require(Condition)

	// UnlockEarly may release the locks before the commit is on disk. Transact still returns only when it is durable, but others can read
	// the writes before that. own must lock, and skip, a row that the transaction has written and that few others want.
	UnlockEarly(own *driver.Read)
}

// A Condition is what a transaction has assumed of rows that it has not locked, and what it writes to them.
type Condition struct {
	// Queues are names to wait for first, as with [Tx.Enqueue].
	Queues []string
	// Counter is an update whose first column is a number. Rows has whole rows of its table, in the order of their keys, each followed
	// by the least and the greatest value that this number may have.
	Counter *driver.Change
	Rows    driver.Rows
	// Unchanged are the columns that must still be as in Rows. They are always the same for a Counter.
	Unchanged []int
	// Absent must find nothing once the rows are locked. It finds at most one row for each look-up.
	Absent *driver.Read
	// Increments are written with Counter, except that the number is added to the stored one. There need not be any.
	Increments driver.Rows
}

// An Optimist is a [driver.Tx] of the store's own, on a server that neither queues for locks nor skips them: of two transactions that
// write one row, one fails. Claims use it to run side by side all the same. A scope is a name that rivals share.
//
// HasRivals, Yield and Spread come before the first read. In a transaction that has begun, there are no rivals, and Yield does nothing.
type Optimist interface {
	// HasRivals reports whether the transactions of a scope have lately met each other.
	HasRivals(scope string) bool

	// Yield makes a conflict end the transaction with [ErrTaken], instead of another attempt. The scope has rivals from then on.
	Yield(scope string)

	// Spread follows Yield. The windows of the first read, which are its ranges that skip and have a limit, then find other rows than
	// those of the rivals, or the read fails with [ErrAllTaken]. Later windows find no further rows. None of these rows is locked until
	// it is written. The windows obey [driver.Read].Until.
	Spread()

	// Confirm checks a condition right after the commit, and writes its increments. Both happen at once for each row, which so
	// conflicts with every transaction that has read the row earlier and writes it. If that fails, the error is [ErrUnconfirmed].
	Confirm(Condition)
}

// An OptimisticDriver is a [driver.Driver] whose transactions can be optimists.
type OptimisticDriver interface {
	// HasOptimists reports whether they are. Others can then read writes that are not yet confirmed, or never will be.
	HasOptimists() bool
}

// The errors of an [Optimist]. Users never see them.
var (
	// ErrTaken says that the transaction was rolled back, because another one has written one of its rows.
	ErrTaken = errors.New("contended: another transaction has taken a row")
	// ErrAllTaken says that rivals are about to take all rows of the windows, or that there are none.
	ErrAllTaken = errors.New("contended: other transactions are taking all rows")
	// ErrUnconfirmed says that the transaction has committed, but that its condition may not hold. The caller must undo its writes.
	ErrUnconfirmed = errors.New("contended: the transaction has committed, and is not confirmed")
)
