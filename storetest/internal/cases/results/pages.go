package results

import (
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/storetest/internal/sample"
)

// A store often has one query for the first page and another for the later ones. So these scripts
// put records that a filter leaves out before, between and after those that it selects.

// commitOf returns a commit whose message, event, effect and latest value all have the id.
func commitOf(owner string, position int, id string) durable.Commit {
	return durable.Commit{
		Owner: owner, Create: true, ExpectedPosition: uint64(position), Inbox: durable.Inbox{ID: id}, State: durable.Append(sample.Payload(id)),
		Effects: sample.Intents(id), Latest: []durable.Latest{{Name: id, Payload: sample.Payload(id)}},
	}
}

func compareOwnerPages(p *Pair) {
	const owner = "orders"
	ids := []string{"a", "b", "c", "d"}
	for i, id := range ids {
		p.write("CommitOwner", commitOf("basket", i, id+" of the basket"))
		p.write("CommitOwner", edited(commitOf(owner, i, id), func(c *durable.Commit) { c.Effects = sample.Intents(id, id+"2", id+"3") }))
		p.write("CommitOwner", commitOf("stock", i, id+" of the stock"))
		p.write("RecordReceipt", durable.RecordReceipt{Owner: owner, Receipt: sample.Applied(id, id+"2")})
	}
	for i, id := range slices.Concat([]string{""}, ids) {
		position := uint64(i)
		p.read("ReadHistory", durable.ReadHistory{Owner: owner, After: position, Limit: 2})
		p.read("ReadPending", durable.ReadPending{Owner: owner, AfterAccepted: position, AfterID: id, Limit: 2})
		p.read("ListMessages", durable.ListMessages{Owner: owner, After: id, Limit: 2})
		p.read("ListEffects", relay.ListEffects{Owner: owner, After: id, Limit: 2})
		p.read("ListEffects", relay.ListEffects{Owner: owner, After: id, ID: "d3"})
		p.read("ReadLatest", projection.ReadLatest{Owner: owner, After: position})
		p.read("LoadOwner", durable.LoadOwner{Owner: owner, Parts: &durable.Parts{
			Inbox: ids[:1], Receipts: ids[:1], State: true, StateAfter: position, HistoryLimit: 2, Pending: true, PendingLimit: 2,
		}})
	}
	for range 2 {
		for _, c := range p.write("ClaimEffects", relay.ClaimEffects{Relay: "r", Owners: 3}).([]relay.Claimed) {
			p.write("SettleEffects", relay.SettleEffects{Lease: c.Lease, Failed: c.Publications[0].Effect.ID, Park: true})
		}
	}
	p.readPages("ListParked", relay.ListParked{Limit: 2})
}

func compareEventPages(p *Pair) {
	wanted := fullAppend("a").Events[0]
	batch := eventlog.AppendEvents{Sequence: scriptSequence}
	for _, change := range []func(*eventlog.Event){ // each is left out by one field of a filter
		func(e *eventlog.Event) { e.Source = "another" },
		func(e *eventlog.Event) { e.SourceType = "another" },
		func(e *eventlog.Event) { e.StreamType = "another" },
		func(e *eventlog.Event) { e.StreamID = "another" },
		func(e *eventlog.Event) { e.Subject = "another" },
		func(e *eventlog.Event) { e.Tags = nil },
		func(e *eventlog.Event) {
			e.Type = sample.Opened
			e.Generation = 0
		},
	} {
		batch.Events = append(batch.Events, wanted, edited(wanted, change))
	}
	p.write("RegisterEventTypes", scriptTypes)
	p.writeTwice("AppendEvents", batch)
	all := eventlog.Filter{
		Source: wanted.Source, SourceType: wanted.SourceType, StreamType: wanted.StreamType, StreamID: wanted.StreamID,
		Subject: wanted.Subject, EventTypes: []string{wanted.Type}, Tags: wanted.Tags,
	}
	p.write("AppendEvents", eventlog.AppendEvents{Sequence: scriptSequence, Events: []eventlog.Event{sample.Event(sample.Opened, "last", `{}`)}})
	second := uint64(len(batch.Events))
	for _, f := range []eventlog.Filter{
		{}, all, {Source: all.Source}, {SourceType: all.SourceType}, {StreamType: all.StreamType}, {StreamID: all.StreamID},
		{Subject: all.Subject}, {EventTypes: all.EventTypes}, {Tags: all.Tags},
	} {
		for _, req := range []eventlog.ReadEvents{{Before: second}, {From: second}, {From: 2, Before: 5}, {From: 3, Before: 6}, {From: 2, Limit: 2}} {
			req.Sequence = scriptSequence
			req.Filter = f
			p.read("ReadEvents", req)
		}
		p.read("ReadTail", eventlog.ReadTail{Sequence: scriptSequence, Filter: f})
	}
	end := 2*second + 1
	p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence, From: end})
	p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence, From: end + 1})
	p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence, From: 1, Incarnation: countersign.MaxInteger})
}

// appendOneEach appends an event for each source.
func (p *Pair) appendOneEach(sources []string) {
	p.Helper()
	p.write("RegisterEventTypes", scriptTypes)
	for batch := range slices.Chunk(sources, eventlog.MaxEvents) {
		req := eventlog.AppendEvents{Sequence: scriptSequence}
		for _, source := range batch {
			req.Events = append(req.Events, sample.Event(sample.Opened, source, `{}`))
		}
		p.write("AppendEvents", req)
	}
}

// failPartitions lets the partitions of an observer fail at an event, and returns its key.
func (p *Pair) failPartitions(observer string, from uint64, sources ...string) eventlog.ObserverKey {
	p.Helper()
	key := eventlog.ObserverKey{Sequence: scriptSequence, Name: observer}
	state := p.write("ClaimObserver", eventlog.ClaimObserver{Key: key, Holder: "holder"}).(eventlog.ObserverState)
	tail := p.read("ReadTail", eventlog.ReadTail{Sequence: scriptSequence}).(eventlog.Tail)
	save := eventlog.SaveObserver{Key: key, Fence: state.Fence, Next: tail.Next}
	for _, source := range sources {
		save.Partitions = append(save.Partitions, eventlog.PartitionProgress{Source: source, From: from, Failed: true, Error: observer})
	}
	p.write("SaveObserver", save)
	return key
}

func comparePartitionPages(p *Pair) {
	sources := []string{"a", "b", "c", "d", "e", "f", "g"}
	p.appendOneEach(sources)
	key := p.failPartitions("mailer", 0, sources...)
	p.failPartitions("printer", 0, sources...)
	skipping := []string{"b", "d", "f"} // a skip makes them due
	for number := range uint64(3) {
		p.failPartitions(key.Name, number, skipping...)
		for _, source := range skipping {
			p.write("RetryPartition", eventlog.RetryPartition{Key: key, Source: source, Operator: "ann", Reason: "bad", Skip: true, Event: number})
		}
	}
	p.failPartitions(key.Name, 0, "a", "c", "e", "g")
	for _, req := range []eventlog.ReadPartitions{{}, {Due: true}, {Source: "e"}, {Source: "e", Due: true}, {Source: "f", Due: true}} {
		req.Key = key
		req.Limit = 2
		for _, after := range []string{"", "a", "b", "d"} {
			req.After = after
			p.read("ReadPartitions", req)
		}
	}
	for _, source := range []string{"", "d"} {
		p.read("ReadPartitions", eventlog.ReadPartitions{Key: key, Skipped: true, Source: source, Limit: 2})
		for number := range uint64(3) {
			p.read("ReadPartitions", eventlog.ReadPartitions{Key: key, Skipped: true, Source: source, After: "d", AfterEvent: number, Limit: 1})
		}
	}
	waiting := p.read("ReadPartitions", eventlog.ReadPartitions{Key: key, Source: "e"}).([]eventlog.Partition)
	p.passEdge(waiting[0].RetryAt, func() {
		p.read("ReadPartitions", eventlog.ReadPartitions{Key: key, Due: true})
		p.read("ReadPartitions", eventlog.ReadPartitions{Key: key, Due: true, After: "b"})
	})
}

// compareJobPages brings jobs of two triggers into each state by turns.
func compareJobPages(p *Pair) {
	states := []occurrence.State{occurrence.Waiting, occurrence.InProgress, occurrence.Completed, occurrence.Quarantined, occurrence.Cancelled}
	triggers := []string{"print", "send"}
	ids := sample.Numbered("id", 5*len(states))
	p.write("RegisterTriggers", sample.RegisterTriggers(sample.AnyPayload("print"), sample.AnyPayload("send")))
	for _, id := range triggers {
		p.write("ConfigureTrigger", occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: id, LiveLeases: len(ids)})
	}
	work := sample.WorkOf(sample.Queue, "", ids...)
	for i := range work.Records {
		work.Records[i].Trigger = triggers[i%len(triggers)]
	}
	p.write("RecordOccurrences", work)
	for i, job := range p.claimAll(sample.Queue) {
		switch states[i/5] {
		case occurrence.Waiting:
			p.write("ReleaseOccurrence", occurrence.ReleaseOccurrence{Scope: sample.Queue, Lease: job.Lease, Delay: time.Hour})
		case occurrence.InProgress:
			p.write("RenewLease", occurrence.RenewLease{Scope: sample.Queue, Lease: job.Lease, Length: occurrence.MaxLease})
		case occurrence.Completed:
			p.write("CompleteOccurrence", occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: job.Lease})
		case occurrence.Quarantined:
			p.write("FailOccurrence", occurrence.FailOccurrence{Scope: sample.Queue, Lease: job.Lease, Never: true})
		case occurrence.Cancelled:
			p.write("CancelOccurrence", occurrence.CancelOccurrence{Scope: sample.Queue, ID: job.ID, Operator: "ann"})
		}
	}
	for _, id := range triggers {
		p.write("RecordOccurrences", sample.WorkOf(sample.Queue, id, "due", "also due"))
		p.write("RecordOccurrences", sample.WorkOf(countersign.Application(sample.Queue.EventStore), id, "of another queue"))
	}
	for _, state := range slices.Concat(states, []occurrence.State{""}) {
		p.readPages("ListOccurrences", occurrence.ListOccurrences{Scope: sample.Queue, State: state, Limit: 2})
		p.readPages("ListOccurrences", occurrence.ListOccurrences{Scope: sample.Queue, State: state, Trigger: "send", Limit: 1})
	}
}

func compareLedgerPages(p *Pair) {
	steps := [][]ack.Step{nil, {{Event: ack.GiveUp, Value: "why"}}, {{Event: ack.ResponseLost}}, {{Event: ack.Evidenced, Value: "evidence"}}}
	keys := sample.Numbered(ledgerScope, 3*len(steps)+1)
	for i, key := range keys {
		req := sample.Admission(key, 1, "content")
		req.Owner = "worker"
		req.Attempt = "attempt"
		req.Steps = steps[i%len(steps)]
		p.write("AdmitDelivery", req)
	}
	for _, delivery := range sample.Numbered("delivery", 3) {
		for _, key := range keys[:3] {
			p.write("AdmitDelivery", edited(sample.Admission(key, 1, "another content"), func(r *ack.AdmitDelivery) { r.Delivery = delivery }))
		}
	}
	p.readPages("ListRefusedDeliveries", ack.ListRefusedDeliveries{Limit: 2})
	p.readPages("ListRefusedDeliveries", ack.ListRefusedDeliveries{Key: keys[1], Limit: 1})
	for _, state := range []ack.State{"", ack.EffectIndeterminate, ack.EffectConfirmed, ack.TerminalFailure} {
		p.readPages("ListEvidence", ack.ListEvidence{State: state, Limit: 1})
	}
	for _, key := range []string{keys[0], keys[2*len(steps)]} { // on the first page, and on a later one
		record := p.read("GetEvidence", key).(ack.Record)
		p.readPages("ListEvidence", ack.ListEvidence{Waiting: true, Limit: 1})
		p.passEdge(record.ExpiresAt, func() { p.readPages("ListEvidence", ack.ListEvidence{Overdue: true, Limit: 1}) })
	}
}
