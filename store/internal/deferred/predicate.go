package deferred

import "github.com/countersign/countersign/store/driver"

// A PredicateLocker is a [driver.Tx] whose reads can lock ranges of an index, as they do at SERIALIZABLE on Postgres.
// Two transactions that each read a range and insert into it then abort each other, even if their rows are unrelated.
type PredicateLocker interface {
	// CanAvoidPredicateLocks reports whether AvoidPredicateLocks may be called.
	CanAvoidPredicateLocks() bool
	// AvoidPredicateLocks lets the request's reads of these tables go by what is committed, until it writes:
	//
	//   - A look-up by a unique key can miss a row that the transaction has inserted itself. The request then fails to
	//     insert that key, and the driver repeats it, or its handler, with ordinary reads.
	//   - Any other read can return the committed rows instead of the transaction's.
	//
	// So don't call it for keys that the transaction is known to have used.
	AvoidPredicateLocks(tables ...*driver.Table)
}
