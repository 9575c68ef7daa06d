// Package tenancy describes which tenants a wrapper of the store shows. It reads nothing itself.
//
// A wrapper limits an operator to some tenants by leaving the others out of ListQueues. A [Limit] compares that list
// with the store's own. A [Request] tells package ops that the console is asking, and keeps the limit between the calls
// of one request. The rule for single records is View.HidesRecord in package record.
package tenancy

import (
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
)

// A Limit says which queues a wrapper shows. The zero value hides nothing.
type Limit struct {
	Shown     []countersign.Scope // the wrapper's queues; nil if they were not listed
	IsLimited bool                // the wrapper leaves out at least one queue

	// isShown has an entry for each tenant with a queue. The entry is true if the wrapper shows one of those queues.
	isShown map[string]bool
}

// NewLimit compares all queues of a store with those that its wrapper shows.
func NewLimit(all, shown []countersign.Scope) *Limit {
	l := &Limit{Shown: shown, isShown: make(map[string]bool, len(all))}
	isListed := make(map[countersign.Scope]bool, len(shown))
	for _, scope := range shown {
		isListed[scope] = true
		l.isShown[scope.Namespace] = true
	}
	for _, scope := range all {
		if isListed[scope] {
			continue
		}
		l.IsLimited = true
		if _, isKnown := l.isShown[scope.Namespace]; !isKnown {
			l.isShown[scope.Namespace] = false
		}
	}
	return l
}

// LeavesOut reports whether a tenant has queues, none of which the wrapper shows. It is false for a tenant without a
// queue, because that can be the operator's own.
func (l *Limit) LeavesOut(tenant string) bool {
	isShown, hasQueue := l.isShown[tenant]
	return tenant != "" && hasQueue && !isShown
}

// MayLeaveOut is [Limit.LeavesOut], but it is also true for a tenant without a queue once any queue is left out.
func (l *Limit) MayLeaveOut(tenant string) bool {
	return tenant != "" && l.IsLimited && !l.isShown[tenant]
}

// A Request is the store of one request to the console, which passes it as the db of a function of package ops. That
// function then treats hidden records as unknown, whereas a program or the CLI reaches each record by its subject.
//
// The functions take the Backend out before they call it, so a Request is no wrapper. Only one goroutine may use it.
type Request struct {
	store.Backend
	Limit *Limit // nil until a call has needed it
}
