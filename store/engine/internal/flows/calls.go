package flows

import (
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/calls"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// An update can begin an attempt of the flow's call, or store its result. Package calls decides what that changes, as
// it does for the ledger. This file reads and writes the call's record. Like the ledger, a batch locks it after the
// job.

var lockCall = table.With(callByKey, table.Locked)

// An openCall is the record of a call that a batch has locked.
type openCall struct {
	row       schema.EvidenceRow // as it is after the operations so far; its Record is empty if there is none
	wasStored bool
	isChanged bool
}

// callKey returns the key of the record that the update changes, or "".
func (u *update) callKey() string {
	switch {
	case u.Admission != nil:
		return u.Admission.Key
	case u.Evidence != nil:
		return u.Evidence.Key
	}
	return ""
}

// checkCall returns the first error in the update's request about a call.
func (u *update) checkCall() error {
	switch {
	case u.Admission != nil:
		return u.Admission.Check()
	case u.Evidence != nil:
		return u.Evidence.Check()
	}
	return nil
}

// askForCall asks for the record, the note and the result of a call.
func (f *openFlow) askForCall(key string) {
	_, name, _ := jobstep.ParseCallKey(key)
	f.askFor(jobstep.Call, name)
	f.askFor(jobstep.Result, name)
	txn.Put(&f.records, key, &openCall{row: schema.EvidenceRow{Key: key}})
}

// findCalls returns the read that locks the records of calls. It leaves out the flows whose jobs can't be locked yet.
func (b *batch) findCalls(keys queueKeys) *table.Read[schema.EvidenceRow] {
	rows := table.Find(lockCall)
	for _, f := range b.flows {
		if keys[f.scope] == 0 {
			continue
		}
		for _, call := range f.records {
			rows.Add(call.row)
		}
	}
	return rows
}

func (b *batch) addCall(row schema.EvidenceRow) {
	job, _, _ := jobstep.ParseCallKey(row.Key)
	*b.byID[job].records[row.Key] = openCall{row: row, wasStored: true}
}

// A callChange is what an update will do to its call, unless the update is refused. It is zero without a call.
type callChange struct {
	calls.Change
	row schema.EvidenceRow

	// isRepeated says that the attempt of the update had begun before, and the answer was lost.
	isRepeated bool
}

// decideCall changes nothing, so that an error leaves the batch as it was.
func (u *update) decideCall(b *batch, f *openFlow) (change callChange, err error) {
	key := u.callKey()
	if key == "" {
		return callChange{}, nil
	}
	_, name, _ := jobstep.ParseCallKey(key)
	call := calls.Call{
		Key: key, Job: calls.Job{Item: f.job, Queue: f.queue, IsPruned: f.isPruned},
		Note:   f.receipts[f.key(jobstep.Call, name).Effect],
		Result: f.receipts[f.key(jobstep.Result, name).Effect],
	}
	if row := f.records[key].row; row.Record != "" {
		call.Record = new(ack.Record)
		if *call.Record, err = row.Decode(b.now); err != nil {
			return callChange{}, err
		}
	}
	if u.Admission != nil {
		change.isRepeated = call.Record != nil && call.Record.Request == u.Admission.Request
		change.Change, err = call.Admit(*u.Admission, b.now)
	} else {
		change.Change, err = call.Advance(*u.Evidence, b.now)
	}
	if err != nil {
		return callChange{}, err
	}
	change.Record.AsOf = b.now
	change.row, err = schema.NewEvidenceRow(change.Record)
	return change, err
}

func (b *batch) putCall(f *openFlow, c *callChange) {
	if call := f.records[c.row.Key]; c.Record.Key != "" && call.row.Record != c.row.Record {
		b.hasWrites = true
		call.row = c.row
		call.isChanged = true
	}
	for _, r := range c.Receipts {
		txn.Put(&f.receipts, r.Key.Effect, r) // a cancellation later in the batch must see an irreversible call
		b.change(f, &change{Receipt: r})
	}
	if c.AddsResult {
		b.noteProgress(f)
	}
}

// writeCalls returns the writes of the records that have changed.
func (b *batch) writeCalls() (added, replaced driver.Write) {
	inserts := table.Insert(schema.EvidenceTable)
	puts := table.Put(schema.EvidenceTable)
	for _, f := range b.flows {
		for _, call := range f.records {
			switch {
			case call.isChanged && call.wasStored:
				puts.Add(call.row)
			case call.isChanged:
				inserts.Add(call.row)
			}
		}
	}
	return inserts.Write, puts.Write
}
