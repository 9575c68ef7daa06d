package incident

import "github.com/countersign/countersign/ops"

// Numbers are what operators see of some work.
type Numbers struct{ Backlog, Running, Failing, Stuck int }

// Plus returns the sum of both.
func (n Numbers) Plus(more Numbers) Numbers {
	return Numbers{n.Backlog + more.Backlog, n.Running + more.Running, n.Failing + more.Failing, n.Stuck + more.Stuck}
}

// An Account is where some work is.
type Account struct {
	Kind   string // as in [ops.Place]
	Name   string
	Tenant string // empty for relays and gates
}

// Books say what [CauseRandom] has done. They are written from its own requests, and never from what a store has answered.
type Books struct {
	Numbers map[Account]Numbers // without the accounts that have only zeros
	Lists   map[string]int      // the length of each list that is not empty, as in "job/waiting". "job/" is the default list

	Replayable []Account // one for each dead letter that is stuck
}

// Total returns the sum of all accounts.
func (b Books) Total() (total Numbers) {
	for _, n := range b.Numbers {
		total = total.Plus(n)
	}
	return total
}

// ByName returns the sums over all tenants.
func (b Books) ByName() map[Account]Numbers {
	sums := Books{Numbers: map[Account]Numbers{}}
	for account, n := range b.Numbers {
		account.Tenant = ""
		sums.Add(account, n)
	}
	return sums.Numbers
}

// listKinds are the kinds of the records of each kind of places.
var listKinds = map[string]string{
	ops.TriggerPlace: "job", ops.RelayPlace: "effect", ops.GatePlace: "delivery", ops.ObserverPlace: "partition", ops.SchedulePlace: "schedule",
}

// Add notes one record: what it counts as, and the states of the lists that have it.
func (b Books) Add(account Account, n Numbers, states ...string) {
	if n != (Numbers{}) {
		b.Numbers[account] = b.Numbers[account].Plus(n)
	}
	for _, state := range states {
		b.Lists[listKinds[account.Kind]+"/"+state]++
	}
}
