package rows

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// verify fails the case unless what is stored of a message is whole, and agrees with what each delivery has told its caller. No
// delivery may be under way.
//
// The answer is one of a handler's parts, and a message has only one. So if each run is whole, at most one of them has an effect.
func (s *rowSession) verify(m *rowMessage, cause string) {
	s.Helper()
	record := s.readRecord(m)
	for _, d := range m.deliveries {
		for _, run := range d.runs {
			stored := s.readRun(m, run, record)
			if problem := d.judgeRun(run, stored); problem != "" {
				s.failDelivery(d, fmt.Sprintf("%s.\nOf the run %s, %s", problem, run.id, stored), cause)
			}
		}
		if problem := d.judgeReport(record); problem != "" {
			s.failDelivery(d, problem, cause)
		}
		if d.isAckSafe && d.answer != "" && errors.Is(d.err, countersign.ErrUnknownOutcome) {
			s.failDelivery(d, "the message may be acknowledged, although the commit may have failed", CauseOfEarlyCommitted)
		}
	}
}

// failDelivery ends the case, and tells the story of a delivery.
func (s *rowSession) failDelivery(d *rowDelivery, problem, cause string) {
	s.Helper()
	results := fmt.Sprint("The call returned: ", d.err)
	if d.inErr != nil {
		results += fmt.Sprint("\nonce.In returned: ", d.inErr)
	}
	if d.disturbance != nil {
		results += fmt.Sprint("\nThe handler had met: ", d.disturbance)
	}
	s.Fatalf("in %s, %s: %s.\n%s\n%s%s", d.message.way, d.script, problem, results, suite.CauseLabel, cause)
}

// judgeRun returns what is wrong with what a run has left, or "".
func (d *rowDelivery) judgeRun(run *rowRun, stored storedRun) string {
	isLast := run == d.runs[len(d.runs)-1]
	mayBeCommitted := d.err == nil || errors.Is(d.err, countersign.ErrUnknownOutcome)
	// once.Do also succeeds if another delivery has won. judgeReport compares its answer.
	mustBeCommitted := isLast && d.err == nil && d.message.way != throughOnceDo
	switch {
	case !stored.isWhole():
		return "only a part of the transaction is stored"
	case stored.handler.isComplete() && !run.hasSucceeded:
		return "the handler has failed, but its writes are stored"
	case !stored.isEmpty() && !isLast:
		return "the body ran again, but its earlier run is stored too"
	case !stored.isEmpty() && !mayBeCommitted:
		return "the error says that nothing was written, but the transaction is stored"
	case stored.isEmpty() && mustBeCommitted:
		return "the call has reported success, but nothing is stored"
	}
	return ""
}

// judgeReport returns what is wrong with what the caller has learned about the message, or "".
func (d *rowDelivery) judgeReport(record *once.Record) string {
	switch {
	case once.IsDeadLetter(d.err) || once.IsDeadLetter(d.inErr):
		return "the error makes a dead letter of a good message"
	case !d.isAckSafe || d.message.way == throughAtomically:
		return ""
	case record == nil:
		return "the message may be acknowledged, but neither an answer nor a refusal is stored"
	case d.answer == "" && !record.Refused:
		return fmt.Sprintf("the caller has got a refusal, but the answer %s is stored", record.Answer)
	case d.answer != "" && !holdsAnswer(record, d.answer):
		return fmt.Sprintf("the caller has got the answer %q, but the stored record has %s", d.answer, record.Answer)
	}
	return ""
}

func holdsAnswer(record *once.Record, answer string) bool {
	return record != nil && !record.Refused && string(record.Answer) == strconv.Quote(answer)
}

// storedParts says which of some parts are stored.
type storedParts struct{ found, missing []string }

func (p *storedParts) add(part rowPart, isFound bool) {
	if isFound {
		p.found = append(p.found, part.name)
	} else {
		p.missing = append(p.missing, part.name)
	}
}

func (p *storedParts) isEmpty() bool    { return len(p.found) == 0 }
func (p *storedParts) isComplete() bool { return len(p.missing) == 0 }

// storedRun is what is stored of a run.
type storedRun struct {
	handler storedParts
	around  storedParts // the rows around once.In; other ways have none, which is both empty and complete
}

func (r storedRun) isEmpty() bool { return r.handler.isEmpty() && r.around.isEmpty() }

// isWhole reports whether all is stored, or nothing, or all but what the savepoint of once.In has undone.
func (r storedRun) isWhole() bool {
	isHandlerWhole := r.handler.isComplete() || r.handler.isEmpty()
	return r.isEmpty() || (isHandlerWhole && r.around.isComplete())
}

func (r storedRun) String() string {
	list := func(names []string) string {
		if len(names) == 0 {
			return "nothing"
		}
		return strings.Join(names, ", ")
	}
	found := slices.Concat(r.handler.found, r.around.found)
	missing := slices.Concat(r.handler.missing, r.around.missing)
	return "this is stored: " + list(found) + ". This is missing: " + list(missing)
}

func (s *rowSession) readRun(m *rowMessage, run *rowRun, record *once.Record) (stored storedRun) {
	s.Helper()
	for _, part := range s.handlerParts() {
		stored.handler.add(part, s.isStored(part, run.idOf(part)))
	}
	if m.way != throughAtomically {
		stored.handler.add(theAnswer, holdsAnswer(record, run.idOf(theAnswer)))
	}
	if m.way == throughOnceIn {
		for _, part := range []rowPart{rowBeforeIn, rowAfterIn} {
			stored.around.add(part, s.isStored(part, run.idOf(part)))
		}
	}
	return stored
}

func (s *rowSession) isStored(part rowPart, id string) bool {
	s.Helper()
	if part != followUpJob {
		return s.countRows(id) > 0
	}
	scope := countersign.DefaultScope()
	_, err := s.observer.ReadOccurrence(s.Context(), occurrence.ReadOccurrence{Scope: scope, ID: occurrence.ID(scope, followUp.Trigger(), id)})
	if _, isUnknown := errors.AsType[*occurrence.UnknownOccurrenceError](err); err != nil && !isUnknown {
		s.Fatalf("read the job %s: %v", id, err)
	}
	return err == nil
}

func (s *rowSession) countRows(id string) int {
	s.Helper()
	n, err := s.hooks.CountRows(s.Context(), s.observer.Backend, id)
	if err != nil {
		s.Fatalf("Harness.CountRows of %q: %v\n%sHarness.New does not create the table, or a transaction that was left open still locks it.", id, err, suite.CauseLabel)
	}
	return n
}

// readRecord returns the record of a message, or nil. It takes the message's lock, and so waits for a commit of unknown outcome
// that is still under way. The reads that follow it therefore see one state of the message's runs.
func (s *rowSession) readRecord(m *rowMessage) *once.Record {
	s.Helper()
	if m.way == throughAtomically {
		return nil
	}
	key := once.Key{Handler: m.asOnce().Handler, ID: m.id}
	record, err := session.RetryUntilDone(s.Context(), func() (record *once.Record, err error) {
		err = session.DatabaseOf(s.observer).InTx(s.Context(), func(ctx context.Context, tx session.OnceTx) (err error) {
			record, err = tx.LockMessage(ctx, key)
			return err
		})
		return record, err
	})
	if err != nil {
		s.Fatalf("look for the answer to %s: %v\n%s%s", m.id, err, suite.CauseLabel, causeOfUnusableHandle)
	}
	return record
}
