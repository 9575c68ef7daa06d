package storetest

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/trigger"
)

// queueRequest draws a request about a work queue, or records an effect of an occurrence.
func (g *generator) queueRequest(ns countersign.Namespace) any {
	scope := pick(g, ns.Scope(), ns.Scope(), ns.Scope(), ns.Scope(), ns.Scope(), countersign.Application(ns.EventStore))
	lease := g.lease(scope)
	switch pick(g, "record", "record", "record", "record", "claim", "claim", "claim", "claim", "claim", "claim", "renew", "complete", "complete", "fail", "fail", "fail", "release", "release", "retry", "retry", "cancel", "configure", "expire", "prune",
		"triggers", "effect", "read", "list", "observe", "drop") {
	case "claim":
		return occurrence.ClaimOccurrences{
			Scope: scope, Worker: pick(g, "w1", "w2"), Max: pick(g, 0, 2, 5, 100), Lease: pick(g, 0, time.Second, time.Hour),
			Triggers: pick(g, nil, nil, nil, []string{"t1"}, []string{"t2", "nothing"}),
		}
	case "renew":
		return occurrence.RenewLease{Scope: scope, Lease: lease, Length: pick(g, 0, time.Second, time.Hour)}
	case "complete":
		return occurrence.CompleteOccurrence{Scope: scope, Lease: lease}
	case "fail":
		return occurrence.FailOccurrence{Scope: scope, Lease: lease, Error: pick(g, "", "it fails", "it fails again"), Never: g.oneIn(6)}
	case "release":
		return occurrence.ReleaseOccurrence{Scope: scope, Lease: lease, Delay: pick(g, 0, 0, time.Second, time.Hour)}
	case "retry":
		return occurrence.RetryQuarantined{Scope: scope, ID: g.occurrence(scope, occurrence.Quarantined), Operator: "ann", Reason: pick(g, "", "repaired")}
	case "cancel":
		return occurrence.CancelOccurrence{Scope: scope, ID: lease.ID, Operator: "bob", Reason: "sold out"}
	case "configure":
		return occurrence.ConfigureTrigger{
			Scope: scope, Trigger: pick(g, "t1", "t1", "t2", "nothing"), AttemptLimit: pick(g, 0, 1, 2, 3), LiveLeases: pick(g, 0, 1, 2, 10),
			Pause: g.oneIn(6), Resume: false, Operator: "ann", Reason: "a flood",
		}
	case "expire":
		return occurrence.ExpireWorker{Scope: pick(g, scope, countersign.Scope{EventStore: ns.EventStore}), Worker: pick(g, "w1", "w2")}
	case "prune":
		return occurrence.PruneOccurrences{Scope: scope, State: pick(g, occurrence.Completed, occurrence.Cancelled), Age: pick(g, 0, time.Second, time.Minute), Limit: pick(g, 0, 1)}
	case "triggers":
		return trigger.RegisterTriggers{EventStore: ns.EventStore, KeepExisting: g.oneIn(4), Triggers: []trigger.Trigger{
			{ID: pick(g, "t1", "t3"), Name: pick(g, "", "First"), Schema: []byte(pick(g, `true`, ` true`, `{"type":["object","null"]}`, `{"type":1}`, `{"items":{"properties":{"a":{"compliance":[]}}}}`))},
			{ID: "t2", Name: pick(g, "Second", "Second", "Zweiter"), Schema: []byte(`{"type": "object"}`)},
		}}
	case "effect":
		return receipt.RecordEffect{Effect: receipt.Effect{Key: receipt.Key{Namespace: pick(g, ns, countersign.Namespace{EventStore: ns.EventStore, Name: "us"}), Occurrence: lease.ID, Effect: pick(g, "e1", "e2")}, Epoch: lease.Epoch}}
	case "read":
		return occurrence.ReadOccurrence{Scope: scope, ID: lease.ID}
	case "list":
		return occurrence.ListOccurrences{Scope: scope, State: pick(g, "", occurrence.Waiting, occurrence.InProgress, occurrence.Completed, occurrence.Quarantined, occurrence.Cancelled), Trigger: pick(g, "", "t1"), Limit: occurrence.MaxPageLimit}
	case "observe":
		return occurrence.ObserveOccurrences{Scope: scope, Limit: 1000}
	case "drop":
		if g.oneIn(3) {
			return ns
		}
		return occurrence.ConfigureTrigger{Scope: scope, Trigger: "t1", Resume: true, Operator: "ann"}
	}
	all := make([]occurrence.Record, 1+max(0, g.number(6)-2))
	for i := range all {
		all[i] = g.record()
	}
	return occurrence.RecordOccurrences{Scope: scope, Records: all}
}

func (g *generator) record() occurrence.Record {
	r := occurrence.Record{
		Trigger: pick(g, "t1", "t1", "t2", "t3"), IdempotencyID: fmt.Sprint("i", g.number(12)), Payload: []byte(pick(g, `{"n":1}`, `{"n":1}`, `{ "n" : 1.0 }`, `{"n":2}`)), Priority: pick(g, 0, 0, 0, 1, -1),
		OrderKey: pick(g, "", "", "k1", "k2"), Kind: pick(g, "", "", "", occurrence.Startup),
	}
	if g.oneIn(5) {
		r.NotBefore = g.model.now().Add(pick(g, -time.Hour, time.Second, time.Minute))
	}
	if g.oneIn(12) {
		r.Payload = []byte(pick(g, `1`, `null`, `{`, ``, `{"n":1,"n":1}`, `[9007199254740993]`, `"\ud800"`))
	}
	return r
}

// occurrence returns the id of an occurrence, usually of one in the given state.
func (g *generator) occurrence(scope countersign.Scope, state occurrence.State) string {
	all := g.model.list(scope, "", state)
	if all == nil || g.oneIn(6) {
		all = g.model.list(scope, "", occurrence.Waiting, occurrence.InProgress, occurrence.Completed, occurrence.Quarantined, occurrence.Cancelled)
	}
	if len(all) == 0 || g.oneIn(20) {
		return occurrence.ID(scope, "t1", "nothing")
	}
	return pick(g, all...).ID
}

// lease returns the lease of an occurrence, usually one that counts.
func (g *generator) lease(scope countersign.Scope) occurrence.Lease {
	l := occurrence.Lease{ID: g.occurrence(scope, pick(g, occurrence.InProgress, occurrence.InProgress, occurrence.InProgress, occurrence.Waiting, occurrence.Completed, occurrence.Quarantined))}
	if w := g.model.find(scope, l.ID); w != nil {
		l.Epoch, l.Worker = g.near(w.Epoch), pick(g, w.last, w.last, "", "w1")
	}
	return l
}
