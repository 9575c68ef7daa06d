package prune

import (
	"context"
	"encoding/json"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// passesProperty has a cursor for each policy of the callers without a schedule: with a common one, a policy would pass over the records that only another one deletes.
// Old stores can have such a common one in the property "retention".
const passesProperty = "retention passes"

// passesWithIDsProperty has the cursors of policies that delete the ids of jobs.
const passesWithIDsProperty = "retention passes with job ids"

// maxPolicies is the number of cursors that are kept. A policy that has lost its cursor begins a new pass.
const maxPolicies = 64

// A passState says how far a pass has come. A pass looks at all records once.
type passState struct {
	Pass   int64  `json:"pass"`
	Part   int    `json:"part"`          // see parts
	Key    int64  `json:"key,omitzero"`  // the owner or queue that was looked at last
	Name   string `json:"name,omitzero"` // the last handler or record
	Second string `json:"second,omitzero"`

	Store     string `json:"store,omitzero"` // of the last receipt; the sweep of labels keeps its key in these four texts
	Namespace string `json:"namespace,omitzero"`
}

func newPart(pass int64, part int) passState {
	return passState{Pass: pass, Part: part, Key: math.MinInt64}
}

// policyAges is a [retention.Policy] as it is stored.
type policyAges [5]time.Duration

func agesOf(p retention.Policy) policyAges {
	return policyAges{p.Answers, p.Inbox, p.Jobs, p.Effects, p.JobIDs}
}

func (a policyAges) policy() retention.Policy {
	return retention.Policy{Answers: a[0], Inbox: a[1], Jobs: a[2], Effects: a[3], JobIDs: a[4]}
}

// property returns the name of the property that has the policy's cursor.
func (a policyAges) property() string {
	if jobIDs := a[4]; jobIDs > 0 {
		return passesWithIDsProperty
	}
	return passesProperty
}

// isNear reports whether no age differs by more than a hundredth.
func (a policyAges) isNear(other policyAges) bool {
	for i := range a {
		if (a[i] - other[i]).Abs() > a[i]/100 {
			return false
		}
	}
	return true
}

// passID is a hash that tells the passes of different policies apart, for caches.
func (a policyAges) passID(pass int64) int64 {
	for _, age := range a {
		pass = 31*pass + int64(age)
	}
	return pass
}

type passCursor struct {
	Ages policyAges `json:"ages"`

	// Ended is when the last complete pass has ended, for operators.
	Ended time.Time `json:"ended,omitzero"`

	passState
}

// passCursors are the value of passesProperty. The one that has moved last comes first.
type passCursors []passCursor

// decodeCursors leaves out what it can't read: those policies begin a new pass.
func decodeCursors(value string) (all passCursors) {
	if json.Unmarshal([]byte(value), &all) != nil {
		return nil
	}
	return slices.DeleteFunc(all, func(c passCursor) bool { return c.Part < 0 || c.Part >= len(parts) })
}

func (all passCursors) index(ages policyAges) int {
	return slices.IndexFunc(all, func(c passCursor) bool { return c.Ages == ages })
}

// readPass returns where the pass of a policy goes on. A new policy starts from the cursor of one that is nearly the same, so that a
// caller who computes the ages anew for each call makes progress, too.
func (r *Retention) readPass(ctx context.Context, ages policyAges) (passState, error) {
	value, err := txn.ReadProperty(ctx, r.db, schema.PropertyByName, ages.property())
	all := decodeCursors(value)
	at := all.index(ages)
	if at < 0 {
		at = slices.IndexFunc(all, func(c passCursor) bool { return ages.isNear(c.Ages) })
	}
	if at < 0 {
		return newPart(1, 0), err
	}
	return all[at].passState, nil
}

// movePass moves the cursor of a policy, unless another process has done the same step, or more.
func (r *Retention) movePass(ctx context.Context, ages policyAges, from, to passState, now time.Time) error {
	return r.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		before, err := txn.ReadProperty(ctx, tx, schema.LockProperty, ages.property())
		if err != nil {
			return err
		}
		all := decodeCursors(before)
		moved := passCursor{Ages: ages, passState: to}
		if at := all.index(ages); at >= 0 {
			if all[at].passState != from {
				return nil
			}
			moved.Ended = all[at].Ended
			all = slices.Delete(all, at, at+1)
		}
		if to.Pass > from.Pass {
			moved.Ended = now
		}
		all = slices.Insert(all, 0, moved)
		value, err := json.Marshal(all[:min(len(all), maxPolicies)])
		if err != nil {
			return err
		}
		return txn.WriteProperty(ctx, tx, ages.property(), before, string(value))
	})
}
