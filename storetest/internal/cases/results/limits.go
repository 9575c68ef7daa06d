package results

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/trigger"
)

// claimOnBothRoutes calls claim with writes in a transaction, and after the leases have ended on the handle.
func (p *Pair) claimOnBothRoutes(claim func()) {
	p.writeRoute = InTransaction
	claim()
	p.db.Clock.Pass(time.Hour)
	p.writeRoute = onHandle
	claim()
}

// compareLargestPayloads reads the largest payload of each kind of an owner's records in every way.
func compareLargestPayloads(p *Pair) {
	largest := oddPayload("largest", durable.MaxPayloadBytes)
	parts := &durable.Parts{State: true, Pending: true, Receipts: []string{sample.LongName("receipt a1")}}

	c := fullCommit("orders", 0, "a")
	c.State.AppendEvents[0] = largest
	c.Effects[1].Payload = largest
	p.write("CommitOwner", c)
	p.read("LoadOwner", durable.LoadOwner{Owner: c.Owner})
	p.read("LoadOwner", durable.LoadOwner{Owner: c.Owner, Parts: parts})
	p.read("ReadHistory", durable.ReadHistory{Owner: c.Owner})
	p.read("ReadPending", durable.ReadPending{Owner: c.Owner})
	p.read("ListEffects", relay.ListEffects{Owner: c.Owner, ID: sample.LongName("a1")})
	var claimed []relay.Claimed
	p.claimOnBothRoutes(func() { claimed = p.write("ClaimEffects", relay.ClaimEffects{Relay: "r"}).([]relay.Claimed) })
	for _, one := range claimed {
		p.write("SettleEffects", relay.SettleEffects{Lease: one.Lease, Failed: sample.LongName("a1"), Park: true})
	}
	p.read("ListParked", relay.ListParked{})

	c = fullCommit("basket", 0, "a")
	c.State = durable.Replace(largest)
	c.Latest = []durable.Latest{{Name: "latest", Payload: largest}}
	p.write("CommitOwner", c)
	p.write("RecordReceipt", edited(fullReceipt(c.Owner, "a1"), func(r *durable.RecordReceipt) { r.Receipt.Payload = largest }))
	p.read("LoadOwner", durable.LoadOwner{Owner: c.Owner})
	p.read("LoadOwner", durable.LoadOwner{Owner: c.Owner, Parts: parts})
	p.read("ReadLatest", projection.ReadLatest{Owner: c.Owner})

	entries := []proof.Entry{{EntityID: "e", Value: strings.Repeat("x", projection.MaxCheckpointBytes-1)}}
	p.write("SaveCheckpoint", projection.SaveCheckpoint{Projection: "p", Owner: "orders", Checkpoint: proof.Checkpoint{Through: 1, ProjectionVersion: 1, Entries: entries}})
	p.read("ReadProgress", projection.ReadProgress{Projection: "p", Owner: "orders"})
}

// compareLargestJSON reads the largest event, job, schedule and answer in every way.
func compareLargestJSON(p *Pair) {
	p.write("RegisterEventTypes", scriptTypes)
	events := fullAppend("a")
	e := &events.Events[0]
	e.Content = oddObject("event", eventlog.MaxEventBytes-e.Size()+len(e.Content))
	p.write("AppendEvents", events)
	for _, f := range []eventlog.Filter{{}, {Source: e.Source}, {Tags: e.Tags}} {
		p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence, Filter: f})
	}

	p.write("RegisterTriggers", scriptTriggers)
	jobs := fullJobs(scriptQueue, "a")
	jobs.Records[0].Payload = oddObject("job", occurrence.MaxPayloadBytes)
	p.writeTwice("RecordOccurrences", jobs)
	p.read("ReadOccurrence", occurrence.ReadOccurrence{Scope: scriptQueue, ID: occurrence.ID(scriptQueue, scriptTrigger, sample.LongName("a"))})
	p.read("ListOccurrences", occurrence.ListOccurrences{Scope: scriptQueue})
	p.read("ListOccurrences", occurrence.ListOccurrences{Scope: scriptQueue, State: occurrence.Waiting})
	p.read("ObserveOccurrences", occurrence.ObserveOccurrences{Scope: scriptQueue})
	p.claimOnBothRoutes(func() { p.claimAll(scriptQueue) })
	p.write("SetSchedule", fullSchedule("a", occurrence.MaxPayloadBytes))
	p.read("ListSchedules", scriptQueue)

	largest := fullAnswer("a", "1", once.MaxAnswerBytes)
	p.write("RecordAnswer", largest)
	p.readAnswers(largest)
}

// longList is more than a default page of most lists, and more than MongoDB's first batch of 101.
const longList = 102

// compareLongLists reads lists with the default limit, and with a greater one.
func compareLongLists(p *Pair) {
	ids := sample.Numbered("id", longList)
	p.fillOwner(ids)
	p.fillQueue(ids)
	for _, id := range ids {
		p.write("RecordAct", audit.Act{Operator: "ann", Action: id, Subject: "person/1"})
		p.write("RecordAnswer", once.Record{Key: once.Key{Handler: "h", ID: id}})
		p.write("AdmitDelivery", sample.Admission(ledgerScope+id, 1, "content"))
		p.write("AdmitDelivery", sample.Admission(ledgerScope+id, 1, "another content"))
	}
	for _, limit := range []int{0, 1000} {
		p.read("ReadHistory", durable.ReadHistory{Owner: "orders", Limit: limit})
		p.read("ReadPending", durable.ReadPending{Owner: "orders", Limit: limit})
		p.read("ListMessages", durable.ListMessages{Owner: "orders", Limit: limit})
		p.read("ListEffects", relay.ListEffects{Owner: "orders", Limit: limit})
		p.read("ObserveOccurrences", occurrence.ObserveOccurrences{Scope: sample.Queue, Limit: limit})
		p.read("FindOccurrences", occurrence.FindOccurrences{Cause: scriptCause, From: scriptStart, Until: p.db.Clock.Now(), Limit: limit})
		p.readPages("ListOccurrences", occurrence.ListOccurrences{Scope: sample.Queue, Limit: limit})
		p.readPages("ListParked", relay.ListParked{Limit: limit})
		p.readPages("ListActs", audit.ListActs{Limit: limit})
		p.readPages("ListEvidence", ack.ListEvidence{Limit: limit})
		p.readPages("ListRefusedDeliveries", ack.ListRefusedDeliveries{Limit: limit})
	}
	p.read("LoadOwner", durable.LoadOwner{Owner: "orders"})
	p.read("ReadLatest", projection.ReadLatest{Owner: "orders"})
	p.read("ReadBacklog")
	p.read("FindAnswers", ids)
	p.read("FindEvidence", ids)
	p.read("ReadTriggers", trigger.ReadTriggers{EventStore: sample.Shop.EventStore})
	p.read("ReadQueue", sample.Queue)
	p.claimOnBothRoutes(func() { p.claimAll(sample.Queue) })

	most := sample.Refusal("o", ids[:receipt.MaxReasons]...)
	p.writeTwice("RecordEffect", most)
	p.read("ReadReceipt", most.Key)
	p.read("ListReceipts", receipt.ListReceipts{Namespace: sample.Shop, Occurrences: append(sample.Numbered("a", receipt.MaxOccurrences-1), "o")})
}

// fillOwner gives an owner a message, an event, a latest value and a parked effect for each id.
func (p *Pair) fillOwner(ids []string) {
	p.Helper()
	for i, id := range ids {
		p.write("CommitOwner", commitOf("orders", i, id))
	}
	claim := relay.ClaimEffects{Relay: "r", AttemptLimit: 1, Lease: time.Second}
	for range len(ids) + 1 { // each claim parks the effect whose lease has ended
		p.write("ClaimEffects", claim)
		claim.Effects = 1
	}
}

// fillQueue registers a trigger and records a job for each id.
func (p *Pair) fillQueue(ids []string) {
	p.Helper()
	var triggers []trigger.Trigger
	for _, id := range ids {
		triggers = append(triggers, sample.AnyPayload(id))
	}
	p.write("RegisterTriggers", sample.RegisterTriggers(triggers...))
	p.write("ConfigureTrigger", occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: ids[0], LiveLeases: len(ids)})
	p.write("RecordOccurrences", sample.WorkOf(sample.Queue, ids[0], ids...))
}

// largePage is more than the 1,000 or 1,024 records at which databases and their clients often stop.
const largePage = 1_030

// compareLargePages reads the lists that a few batches can fill beyond largePage. The history is
// cheap enough to fill beyond its greatest limit.
func compareLargePages(p *Pair) {
	ids := sample.Numbered("id", largePage+2)
	position := 0
	for batch := range slices.Chunk(ids, durable.MaxCommitItems/2) {
		p.write("CommitOwner", batchCommit(position, len(batch), batch...))
		position += len(batch)
	}
	p.appendOneEach(ids)
	observer := p.failPartitions("mailer", 0, ids...)
	p.write("RegisterTriggers", sample.RegisterTriggers(sample.AnyPayload("send")))
	for batch := range slices.Chunk(ids, occurrence.MaxRecords) {
		p.write("RecordOccurrences", sample.WorkOf(sample.Queue, "send", batch...))
	}

	p.read("ReadHistory", durable.ReadHistory{Owner: "orders", After: 1, Limit: largePage})
	p.read("LoadOwner", durable.LoadOwner{Owner: "orders"})
	p.read("LoadOwner", durable.LoadOwner{Owner: "orders", Parts: &durable.Parts{State: true, HistoryLimit: largePage, Pending: true, PendingLimit: largePage}})
	p.read("LoadOwner", durable.LoadOwner{Owner: "orders", Parts: &durable.Parts{State: true, Pending: true}})
	for i, after := range []string{"", ids[0]} {
		p.read("ReadPending", durable.ReadPending{Owner: "orders", AfterAccepted: uint64(i) * durable.MaxCommitItems / 2, AfterID: after, Limit: largePage})
		p.read("ListEffects", relay.ListEffects{Owner: "orders", After: after, Limit: relay.MaxPageLimit})
		p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence, From: uint64(i), Limit: largePage})
		p.read("ReadPartitions", eventlog.ReadPartitions{Key: observer, After: after, Limit: largePage})
	}
	p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence})
	p.read("ReadPartitions", eventlog.ReadPartitions{Key: observer})
	p.readPages("ListOccurrences", occurrence.ListOccurrences{Scope: sample.Queue, Limit: largePage})
	p.readPages("ListOccurrences", occurrence.ListOccurrences{Scope: sample.Queue, State: occurrence.Waiting, Limit: largePage})
	p.read("ObserveOccurrences", occurrence.ObserveOccurrences{Scope: sample.Queue, Limit: largePage})
	p.read("FindOccurrences", occurrence.FindOccurrences{Cause: scriptCause, From: scriptStart, Until: p.db.Clock.Now(), Limit: largePage})

	for ; position <= durable.MaxPageLimit; position += durable.MaxCommitItems {
		p.write("CommitOwner", batchCommit(position, durable.MaxCommitItems))
	}
	p.read("ReadHistory", durable.ReadHistory{Owner: "orders", Limit: durable.MaxPageLimit})
}

// batchCommit returns a commit of many small events and effects.
func batchCommit(position, events int, effects ...string) durable.Commit {
	c := commitOf("orders", position, strconv.Itoa(position))
	c.State.AppendEvents = slices.Repeat(c.State.AppendEvents, events)
	c.Effects = sample.Intents(effects...)
	return c
}
