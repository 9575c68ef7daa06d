package results

import (
	"reflect"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// comparePersonalData reads encrypted events and receipts, before and after a key is destroyed.
func comparePersonalData(p *Pair) {
	testedKeys := p.newKeyStore()
	referenceKeys := p.newKeyStore()
	p.keys = testedKeys
	p.reopen()
	p.openReference(referenceKeys)

	p.write("RegisterEventTypes", scriptTypes)
	p.write("RegisterTriggers", scriptTriggers)
	p.write("RecordOccurrences", fullJobs(scriptQueue, "a"))
	p.claimAll(scriptQueue)
	job := occurrence.ID(scriptQueue, scriptTrigger, sample.LongName("a"))
	events := fullAppend("erased", "kept")
	subject := events.Events[0].Subject
	appended := receipt.AppendWithReceipt{
		AppendEvents: events, Occurrence: job, Effect: "append", Response: oddObject("personal", 0), ResponseSubject: subject,
	}
	p.write("AppendWithReceipt", appended)

	key, err := testedKeys.SubjectKey(p.Context(), subject, false)
	if err != nil {
		p.Fatalf("read a key: %v", err)
	}
	if key == nil {
		p.db.Harness.Omit(p, suite.NeedKeys)
		return
	}

	readAll := func() {
		p.read("ReadEvents", eventlog.ReadEvents{Sequence: scriptSequence})
		p.readReceipts([]receipt.Key{appended.Key()})
		p.read("ReadOccurrence", occurrence.ReadOccurrence{Scope: scriptQueue, ID: job})
		p.read("ObserveOccurrences", occurrence.ObserveOccurrences{Scope: scriptQueue})
	}
	readAll()
	for _, keys := range []*memory.Store{testedKeys, referenceKeys} {
		if err := keys.DestroySubjectKey(p.Context(), subject); err != nil {
			p.Fatalf("destroy a key: %v", err)
		}
	}
	p.reopen() // a handle remembers keys for a while
	p.openReference(referenceKeys)
	readAll()
}

func (p *Pair) newKeyStore() *memory.Store {
	keys := memory.OpenWith(memory.NewMedium(), nil)
	p.Cleanup(func() { _ = keys.Close() })
	return keys
}

// keepsLabels reports whether the store says that it keeps the data subject, the tenant and the metadata of work. One
// that shows package engine does, because erasures and runners then rely on that. An adapter may drop them.
func (p *Pair) keepsLabels() bool { return port.Of(p.Tested.handle) != nil }

// writeLabelled is [Pair.write] with a data subject, a tenant and the most metadata in the context. The other calls
// have none, so their results can only have them from the database.
func (p *Pair) writeLabelled(method string, args ...any) {
	p.Helper()
	label := datasubject.Label{Subject: datasubject.Hash("guest"), Tenant: datasubject.HashTenant("", "hotel")}
	ctx := countersign.WithDataSubject(p.Context(), label.Text())
	const odd = "\x00\xff&=é"
	ctx = countersign.WithMeta(ctx, odd, odd)
	ctx = countersign.WithMeta(ctx, "z", strings.Repeat("z", countersign.MaxMetaBytes-2*len(odd)-1))
	plain := p.T
	defer func() { p.T = plain }()
	p.T = session.WithContext(ctx, plain)
	p.write(method, args...)
}

// labelsOf returns the labels and the metadata in a result, which package deep leaves out of its comparisons.
func labelsOf(result any) (all []string) {
	eachField(reflect.ValueOf(&result), func(name fieldName, v reflect.Value) {
		switch name {
		case fieldName{"occurrence.Claimed", "Label"}, fieldName{"relay.Publication", "Label"}:
			all = append(all, v.String())
		default:
			if v.Type() == reflect.TypeFor[meta.Values]() {
				all = append(all, meta.Query(v.Interface().(meta.Values)))
			}
		}
	})
	return all
}

// labelJobs reads and claims jobs that have a label and metadata.
func (p *Pair) labelJobs() {
	p.Helper()
	if !p.keepsLabels() {
		return
	}
	triggers := scriptTriggers
	triggers.EventStore = "labels"
	p.write("RegisterTriggers", triggers)
	scope := countersign.Application(triggers.EventStore)
	inherits, names := fullJobs(scope, "inherits"), fullJobs(scope, "names")
	inherits.Records[0].UniqueKey = ""
	names.Records[0].DataSubject = "another guest"
	for _, req := range []occurrence.RecordOccurrences{inherits, names} {
		p.writeLabelled("RecordOccurrences", req)
		p.read("ListOccurrences", occurrence.ListOccurrences{Scope: scope})
		p.read("ObserveOccurrences", occurrence.ObserveOccurrences{Scope: scope})
		if key := req.Records[0].UniqueKey; key != "" && p.met[suite.NeedUniqueKeys] {
			p.read("FindUniqueKey", occurrence.FindUniqueKey{Scope: scope, Trigger: scriptTrigger, UniqueKey: key})
		}
		for _, job := range p.claimAll(scope) {
			p.read("ReadOccurrence", occurrence.ReadOccurrence{Scope: scope, ID: job.ID})
			p.read("FindOccurrences", occurrence.FindOccurrences{ID: job.ID})
			p.write("CompleteOccurrence", occurrence.CompleteOccurrence{Scope: scope, Lease: job.Lease})
		}
	}
}

// labelEffects makes a write that stores an owner's effects with a label and metadata, and then claims and parks them.
func (p *Pair) labelEffects(owner, method string, req any) {
	p.Helper()
	if !p.keepsLabels() {
		return
	}
	p.writeLabelled(method, req)
	p.read("ListEffects", relay.ListEffects{Owner: owner})
	for _, c := range p.write("ClaimEffects", relay.ClaimEffects{Relay: "r", Owners: 10}).([]relay.Claimed) {
		p.write("SettleEffects", relay.SettleEffects{Lease: c.Lease, Failed: c.Publications[0].Effect.ID, Error: "no", Park: true})
	}
	p.read("ListParked", relay.ListParked{})
}

// labelDelivery lets a handler name its data subject, which the next delivery must get back.
func (p *Pair) labelDelivery() {
	p.Helper()
	if !p.keepsLabels() {
		return
	}
	first := fullAdmission("labelled")
	first.PublishedAt = p.db.Clock.Now()
	next := first
	first.Owner, first.Attempt = sample.LongName("worker"), sample.LongName("attempt")
	first.Steps = []ack.Step{{Event: ack.ResponseLost}}
	p.writeLabelled("AdmitDelivery", first)
	p.write("AdmitDelivery", next)
}
