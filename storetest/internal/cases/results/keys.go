package results

import (
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/sample"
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
