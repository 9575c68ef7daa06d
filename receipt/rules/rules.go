package rules

import (
	"time"

	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/receipt"
)

// Found holds the existing receipts that the store has read for a transaction's
// requests.
type Found map[receipt.Key]receipt.Receipt

// A Plan is the decision on a request: the receipt, and what to append with it.
type Plan struct {
	Receipt         receipt.Receipt
	AlreadyRecorded bool // the receipt exists; write nothing
	Log             eventrules.Plan
}

// DecideAppend decides an append with a receipt. An existing receipt answers the
// request before the events are checked. Otherwise the errors are those of
// [eventrules.DecideAppend], and after an error no receipt is written. The plan
// shares memory with the request.
func DecideAppend(found Found, s *eventrules.Slice, req receipt.AppendWithReceipt, p *eventrules.Prepared) (Plan, error) {
	if r, ok := found[req.Key()]; ok {
		return Plan{Receipt: r, AlreadyRecorded: true}, nil
	}
	log, err := eventrules.DecideAppend(s, p)
	if err != nil {
		return Plan{}, err
	}
	r := newReceipt(req.Key(), req.Epoch, s.Now, req.Response)
	if log.Appended.Count > 0 {
		r.Outcome, r.Sequence, r.First, r.Last = receipt.Appended, log.Appended.Sequence, log.Appended.First, log.Appended.Last
	}
	return Plan{Receipt: r, Log: log}, nil
}

// DecideRecord decides the record of an effect without events. An existing receipt
// answers the request. now is the store's time. The plan shares memory with the
// request.
func DecideRecord(found Found, now time.Time, req receipt.RecordEffect) Plan {
	if r, ok := found[req.Key]; ok {
		return Plan{Receipt: r, AlreadyRecorded: true}
	}
	r := newReceipt(req.Key, req.Epoch, now, req.Response)
	if len(req.Reasons) > 0 {
		r.Outcome, r.Reasons = receipt.Refused, req.Reasons
	}
	return Plan{Receipt: r}
}

// newReceipt returns a receipt with the outcome NoEvents.
func newReceipt(key receipt.Key, epoch uint64, now time.Time, response []byte) receipt.Receipt {
	if len(response) == 0 {
		response = nil
	}
	return receipt.Receipt{Key: key, Outcome: receipt.NoEvents, Epoch: epoch, RecordedAt: eventrules.Microseconds(now), Response: response}
}
