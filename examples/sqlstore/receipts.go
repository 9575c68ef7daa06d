package sqlstore

import (
	"context"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/receipt/rules"
	"github.com/countersign/countersign/store"
)

var _ store.ReceiptStore = (*Store)(nil)

// AppendWithReceipt implements [store.ReceiptStore]. Without [store.EventStore], nobody can register an event type. So
// the rule refuses every event, and only a request without events gets a receipt.
func (s *Store) AppendWithReceipt(ctx context.Context, req receipt.AppendWithReceipt) (receipt.Result, error) {
	return s.recordReceipt(ctx, req.Key(), req.Check(), false, func(_ *txn, found rules.Found) (rules.Plan, error) {
		noEventTypes, err := eventrules.Compile(eventlog.Definitions{})
		if err != nil {
			return rules.Plan{}, err
		}
		prepared, err := noEventTypes.Prepare(req.AppendEvents)
		if err != nil {
			return rules.Plan{}, err
		}
		return rules.DecideAppend(found, &eventrules.Slice{Now: s.now()}, req, prepared)
	})
}

// RecordEffect implements [store.ReceiptStore]. The receipt of a job's step needs the job's lease, and can change the
// job.
func (s *Store) RecordEffect(ctx context.Context, req receipt.RecordEffect) (receipt.Result, error) {
	isStep := req.Step != (receipt.Step{})
	return s.recordReceipt(ctx, req.Key, req.Check(), isStep, func(t *txn, found rules.Found) (rules.Plan, error) {
		now := s.now()
		plan := rules.DecideRecord(found, now, req)
		if !isStep {
			return plan, nil
		}
		job, err := t.findJob(req.Occurrence)
		if err != nil {
			return rules.Plan{}, err
		}
		decision, err := queuerules.DecideStep(job, req, plan, now)
		if err != nil || !decision.Writes {
			return plan, err
		}
		return plan, t.saveJob(decision.Item)
	})
}

// A receiptRule decides a request. found has the receipt with the request's key, if there is one.
type receiptRule func(t *txn, found rules.Found) (rules.Plan, error)

// recordReceipt stores the receipt that the rule decides on. A receipt never changes, so it needs no lock: the primary
// key lets the first writer win. If the receipt exists, it answers even a malformed request, as long as the key is
// valid.
func (s *Store) recordReceipt(ctx context.Context, key receipt.Key, malformed error, isStep bool, rule receiptRule) (receipt.Result, error) {
	unknown := func(err error) error { return &receipt.UnknownOutcomeError{Key: key, Err: err} }
	var plan rules.Plan
	err := s.write(ctx, key.Check(), unknown, func(t *txn) error {
		if isStep {
			if _, err := t.lockEventStore(key.Namespace.EventStore); err != nil {
				return err
			}
		}
		first, err := t.findReceipt(key)
		if err != nil {
			return err
		}
		found := rules.Found{}
		switch {
		case first != nil && malformed != nil:
			plan = rules.Plan{Receipt: *first, AlreadyRecorded: true}
			return nil
		case malformed != nil:
			return malformed
		case first != nil:
			found[key] = *first
		}
		plan, err = rule(t, found)
		if err != nil || plan.AlreadyRecorded {
			return err
		}
		return t.insertReceipt(plan.Receipt)
	})
	if err != nil {
		return receipt.Result{}, err
	}
	// The plan shares its slices with the request, which the caller may reuse.
	return receipt.Result{Receipt: plan.Receipt.Clone(), AlreadyRecorded: plan.AlreadyRecorded}, nil
}

// ReadReceipt implements [store.ReceiptStore].
func (s *Store) ReadReceipt(ctx context.Context, key receipt.Key) (result receipt.Result, err error) {
	err = s.read(ctx, key.Check(), func(t *txn) error {
		found, err := t.findReceipt(key)
		if err != nil {
			return err
		}
		if found == nil {
			return &receipt.UnknownReceiptError{Key: key}
		}
		result = receipt.Result{Receipt: *found, AlreadyRecorded: true}
		return nil
	})
	return result, err
}

// ListReceipts implements [store.ReceiptStore].
func (s *Store) ListReceipts(ctx context.Context, req receipt.ListReceipts) (found []receipt.Receipt, err error) {
	err = s.read(ctx, req.Check(), func(t *txn) error {
		found, err = query(t, receiptFields, selectReceipts+`
			WHERE event_store = $1 AND namespace = $2 AND occurrence IN (SELECT value FROM json_array_elements_text($3))
			ORDER BY occurrence, effect`,
			req.Namespace.EventStore, req.Namespace.Name, list(req.Occurrences))
		return err
	})
	return found, err
}

func (t *txn) findReceipt(key receipt.Key) (*receipt.Receipt, error) {
	return queryRow(t, receiptFields, selectReceipts+` WHERE event_store = $1 AND namespace = $2 AND occurrence = $3 AND effect = $4`,
		key.Namespace.EventStore, key.Namespace.Name, key.Occurrence, key.Effect)
}

// receiptsOf returns the receipts of a job. A job in the application's queue can have some in every namespace.
func (t *txn) receiptsOf(job queuerules.Item) ([]receipt.Receipt, error) {
	return query(t, receiptFields, selectReceipts+`
		WHERE event_store = $1 AND occurrence = $2 AND ($3 OR namespace = $4) ORDER BY namespace, effect`,
		job.Scope.EventStore, job.ID, job.Scope.Application, job.Scope.Namespace)
}

func (t *txn) insertReceipt(r receipt.Receipt) error {
	return t.exec(`INSERT INTO receipts (`+receiptColumns+`) VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9)`,
		r.Key.Namespace.EventStore, r.Key.Namespace.Name, r.Key.Occurrence, r.Key.Effect,
		r.Outcome, jsonColumn{r.Reasons}, r.Epoch, timeColumn{&r.RecordedAt}, r.Response)
}

const (
	receiptColumns = `event_store, namespace, occurrence, effect, outcome, reasons, epoch, recorded_at, response`
	selectReceipts = `SELECT ` + receiptColumns + ` FROM receipts`
)

func receiptFields(r *receipt.Receipt) []any {
	return []any{
		&r.Key.Namespace.EventStore, &r.Key.Namespace.Name, &r.Key.Occurrence, &r.Key.Effect,
		&r.Outcome, jsonColumn{&r.Reasons}, &r.Epoch, timeColumn{&r.RecordedAt}, &r.Response,
	}
}
