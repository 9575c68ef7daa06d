package random

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/trigger"
)

// queueRequest draws a request about a work queue, or records an effect of an occurrence.
func (g *Generator) queueRequest(ns countersign.Namespace) any {
	scope := Pick(g, ns.Scope(), ns.Scope(), ns.Scope(), ns.Scope(), ns.Scope(), countersign.Application(ns.EventStore))
	lease := g.lease(scope)
	switch Pick(g, "record", "record", "record", "record", "claim", "claim", "claim", "claim", "claim", "claim", "renew", "complete", "complete", "fail", "fail", "fail", "release", "release", "retry", "retry", "cancel", "configure", "expire", "prune",
		"triggers", "effect", "read", "list", "observe", "drop") {
	case "claim":
		return occurrence.ClaimOccurrences{
			Scope: scope, Worker: Pick(g, "w1", "w2"), Max: Pick(g, 0, 2, 5, 100), Lease: Pick(g, 0, time.Second, time.Hour),
			Triggers: Pick(g, nil, nil, nil, []string{"t1"}, []string{"t2", "nothing"}),
		}
	case "renew":
		return occurrence.RenewLease{Scope: scope, Lease: lease, Length: Pick(g, 0, time.Second, time.Hour)}
	case "complete":
		return occurrence.CompleteOccurrence{Scope: scope, Lease: lease}
	case "fail":
		return occurrence.FailOccurrence{Scope: scope, Lease: lease, Error: Pick(g, "", "it fails", "it fails again"), Never: g.OneIn(6)}
	case "release":
		return occurrence.ReleaseOccurrence{Scope: scope, Lease: lease, Delay: Pick(g, 0, 0, time.Second, time.Hour)}
	case "retry":
		return occurrence.RetryQuarantined{Scope: scope, ID: g.occurrence(scope, occurrence.Quarantined), Operator: "ann", Reason: Pick(g, "", "repaired")}
	case "cancel":
		return occurrence.CancelOccurrence{Scope: scope, ID: lease.ID, Operator: "bob", Reason: "sold out"}
	case "configure":
		return occurrence.ConfigureTrigger{
			Scope: scope, Trigger: Pick(g, "t1", "t1", "t2", "nothing"), AttemptLimit: Pick(g, 0, 1, 2, 3), LiveLeases: Pick(g, 0, 1, 2, 10),
			Pause: g.OneIn(6), Resume: false, Operator: "ann", Reason: "a flood",
		}
	case "expire":
		return occurrence.ExpireWorker{Scope: Pick(g, scope, countersign.Scope{EventStore: ns.EventStore}), Worker: Pick(g, "w1", "w2")}
	case "prune":
		return occurrence.PruneOccurrences{Scope: scope, State: Pick(g, occurrence.Completed, occurrence.Cancelled), Age: Pick(g, 0, time.Second, time.Minute), Limit: Pick(g, 0, 1)}
	case "triggers":
		return trigger.RegisterTriggers{EventStore: ns.EventStore, KeepExisting: g.OneIn(4), Triggers: []trigger.Trigger{
			{ID: Pick(g, "t1", "t3"), Name: Pick(g, "", "First"), Schema: []byte(Pick(g, `true`, ` true`, `{"type":["object","null"]}`, `{"type":1}`, `{"items":{"properties":{"a":{"compliance":[]}}}}`))},
			{ID: "t2", Name: Pick(g, "Second", "Second", "Zweiter"), Schema: []byte(`{"type": "object"}`)},
		}}
	case "effect":
		return receipt.RecordEffect{Effect: receipt.Effect{Key: receipt.Key{Namespace: Pick(g, ns, countersign.Namespace{EventStore: ns.EventStore, Name: "us"}), Occurrence: lease.ID, Effect: Pick(g, "e1", "e2")}, Epoch: lease.Epoch}}
	case "read":
		return occurrence.ReadOccurrence{Scope: scope, ID: lease.ID}
	case "list":
		return occurrence.ListOccurrences{Scope: scope, State: Pick(g, "", occurrence.Waiting, occurrence.InProgress, occurrence.Completed, occurrence.Quarantined, occurrence.Cancelled), Trigger: Pick(g, "", "t1"), Limit: occurrence.MaxPageLimit}
	case "observe":
		return occurrence.ObserveOccurrences{Scope: scope, Limit: 1000}
	case "drop":
		if g.OneIn(3) {
			return ns
		}
		return occurrence.ConfigureTrigger{Scope: scope, Trigger: "t1", Resume: true, Operator: "ann"}
	}
	all := make([]occurrence.Record, 1+max(0, g.number(6)-2))
	for i := range all {
		all[i] = g.Record()
	}
	return occurrence.RecordOccurrences{Scope: scope, Records: all}
}

// Record draws a job.
func (g *Generator) Record() occurrence.Record {
	r := occurrence.Record{
		Trigger: Pick(g, "t1", "t1", "t2", "t3"), IdempotencyID: fmt.Sprint("i", g.number(12)), Payload: []byte(Pick(g, `{"n":1}`, `{"n":1}`, `{ "n" : 1.0 }`, `{"n":2}`)), Priority: Pick(g, 0, 0, 0, 1, -1),
		OrderKey: Pick(g, "", "", "k1", "k2"), Kind: Pick(g, "", "", "", occurrence.Startup),
	}
	if g.OneIn(5) {
		r.NotBefore = g.Model.Now().Add(Pick(g, -time.Hour, time.Second, time.Minute))
	}
	if g.OneIn(12) {
		r.Payload = []byte(Pick(g, `1`, `null`, `{`, ``, `{"n":1,"n":1}`, `[9007199254740993]`, `"\ud800"`))
	}
	return g.Met.Fit(r)
}

// occurrence returns the id of an occurrence, usually of one in the given state.
func (g *Generator) occurrence(scope countersign.Scope, state occurrence.State) string {
	all := g.Model.List(scope, "", state)
	if all == nil || g.OneIn(6) {
		all = g.Model.List(scope, "", occurrence.Waiting, occurrence.InProgress, occurrence.Completed, occurrence.Quarantined, occurrence.Cancelled)
	}
	if len(all) == 0 || g.OneIn(20) {
		return occurrence.ID(scope, "t1", "nothing")
	}
	return Pick(g, all...).ID
}

// lease returns the lease of an occurrence, usually one that counts.
func (g *Generator) lease(scope countersign.Scope) occurrence.Lease {
	l := occurrence.Lease{ID: g.occurrence(scope, Pick(g, occurrence.InProgress, occurrence.InProgress, occurrence.InProgress, occurrence.Waiting, occurrence.Completed, occurrence.Quarantined))}
	if w := g.Model.Find(scope, l.ID); w != nil {
		l.Epoch, l.Worker = g.near(w.Epoch), Pick(g, w.Last, w.Last, "", "w1")
	}
	return l
}
