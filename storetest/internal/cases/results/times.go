package storetest

import (
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
)

// around returns an edge and its two neighbours, at the precision of a store.
func around(edge time.Time) []time.Time {
	edge = edge.Truncate(time.Microsecond)
	return []time.Time{edge.Add(-time.Microsecond), edge, edge.Add(time.Microsecond)}
}

// passEdge stops the clock just before, at and just after an edge, and calls f each time.
func (p *pair) passEdge(edge time.Time, f func()) {
	p.Helper()
	p.isClockStopped = true
	for _, at := range around(edge) {
		ahead := at.Sub(p.db.clock.Now())
		if ahead < 0 {
			p.Fatalf("bug in storetest: the clock has passed %v", at)
		}
		p.db.clock.pass(ahead)
		f()
	}
	p.isClockStopped = false
}

// compareTimeRanges puts each bound of a search on the time of a record, and on both sides of it.
func compareTimeRanges(p *pair) {
	p.write("RegisterTriggers", registerTriggers(anyPayload("send")))
	edge := scriptStart.Add(time.Hour)
	p.passEdge(edge, func() {
		id := p.db.clock.Now().String()
		p.write("RecordOccurrences", workOf(work1, "send", id))
		p.write("RecordAct", audit.Act{Operator: "ann", Action: id, Subject: "person/1"})
	})
	for _, at := range around(edge) {
		p.read("FindOccurrences", occurrence.FindOccurrences{Cause: scriptCause, From: scriptStart, Until: at})
		p.read("FindOccurrences", occurrence.FindOccurrences{Cause: scriptCause, From: at, Until: at})
		p.read("FindOccurrences", occurrence.FindOccurrences{Cause: scriptCause, From: at, Until: at.Add(time.Hour), Limit: 2})
		p.readPages("ListActs", audit.ListActs{Since: at, Limit: 1})
	}
	another := countersign.NewSubject(countersign.MessageSubject, "handler", "another")
	p.read("FindOccurrences", occurrence.FindOccurrences{Cause: another, From: scriptStart, Until: edge})
}

// compareDeadlines passes the times at which work is due, leases end, and records can be pruned.
func compareDeadlines(p *pair) {
	due := scriptStart.Add(time.Hour)
	p.write("RegisterTriggers", registerTriggers(anyPayload("send")))
	p.write("RecordOccurrences", edited(workOf(work1, "send", "a"), func(r *occurrence.RecordOccurrences) { r.Records[0].NotBefore = due }))
	p.write("CommitOwner", edited(commitOf("orders", 0, "a"), func(c *durable.Commit) { c.Effects[0].NotBefore = due }))
	var lease occurrence.Lease
	for _, edge := range []time.Time{due, due.Add(occurrence.MaxLease)} {
		p.passEdge(edge, func() {
			p.write("ClaimEffects", relay.ClaimEffects{Relay: "r", Lease: occurrence.MaxLease})
			for _, job := range p.claimAll(work1) {
				lease = job.Lease
			}
		})
	}

	const age = 24 * time.Hour
	ended := p.db.clock.Now()
	p.write("CompleteOccurrence", occurrence.CompleteOccurrence{Scope: work1, Lease: lease})
	p.passEdge(ended.Add(age), func() {
		p.write("PruneOccurrences", occurrence.PruneOccurrences{Scope: work1, State: occurrence.Completed, Age: age})
	})

	p.write("RecordOccurrences", workOf(work1, "send", "b"))
	var written []time.Time
	write := func(method string, req any) {
		written = append(written, p.db.clock.Now())
		p.write(method, req)
	}
	for _, job := range p.claimAll(work1) {
		write("CompleteOccurrence", occurrence.CompleteOccurrence{Scope: work1, Lease: job.Lease})
	}
	write("RecordAnswer", fullAnswer("a", "1", 0))
	write("CommitOwner", fullCommit("basket", 0, "a"))
	write("RecordReceipt", fullReceipt("basket", "a1"))
	for _, at := range written {
		p.passEdge(at.Add(age), func() { p.pruneOlderThan(age) })
	}
}

// pruneOlderThan prunes records of all kinds.
func (p *pair) pruneOlderThan(age time.Duration) {
	p.Helper()
	for p.has("Prune") {
		pruned := p.write("Prune", retention.Policy{Answers: age, Inbox: age, Jobs: age, Effects: age}).(retention.Pruned)
		if pruned.Ends {
			return
		}
	}
}
