package sqlstore

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/eventlog/rules"
)

// RegisterEventTypes implements [eventlog.Store].
func (s *Store) RegisterEventTypes(ctx context.Context, req eventlog.RegisterEventTypes) (eventlog.Registered, error) {
	rule := func(d eventlog.Definitions) (rules.DefinitionPlan, error) { return rules.DecideEventTypes(d, req) }
	return s.register(ctx, eventlog.OpRegisterEventTypes, req.Check(), req.EventStore, rule)
}

// RegisterConstraints implements [eventlog.Store]. After a change, the next append to each sequence reads all events of
// that sequence under the event store's lock. So register your constraints before a sequence is long.
func (s *Store) RegisterConstraints(ctx context.Context, req eventlog.RegisterConstraints) (eventlog.Registered, error) {
	rule := func(d eventlog.Definitions) (rules.DefinitionPlan, error) { return rules.DecideConstraints(d, req) }
	return s.register(ctx, eventlog.OpRegisterConstraints, req.Check(), req.EventStore, rule)
}

// A definitionRule decides a registration.
type definitionRule func(eventlog.Definitions) (rules.DefinitionPlan, error)

// register locks the event store, and stores the definitions that the rule decides on.
func (s *Store) register(ctx context.Context, op string, refusal error, eventStore string, rule definitionRule) (eventlog.Registered, error) {
	unknown := func(err error) error { return &eventlog.UnknownOutcomeError{Op: op, Err: err} }
	var plan rules.DefinitionPlan
	err := s.write(ctx, refusal, unknown, func(t *txn) error {
		if _, err := t.lockEventStore(eventStore); err != nil {
			return err
		}
		before, err := t.readDefinitions(eventStore)
		if err != nil {
			return err
		}
		plan, err = rule(before)
		if err != nil || !plan.Writes {
			return err
		}
		return t.exec(`INSERT INTO event_definitions (event_store, definitions) VALUES ($1, $2)
			ON CONFLICT (event_store) DO UPDATE SET definitions = $2`, eventStore, jsonColumn{plan.ApplyTo(before)})
	})
	if err != nil {
		return eventlog.Registered{}, err
	}
	return eventlog.Registered{Revision: plan.Revision, Changed: plan.Writes}, nil
}

// ReadDefinitions implements [eventlog.Store].
func (s *Store) ReadDefinitions(ctx context.Context, eventStore string) (found eventlog.Definitions, err error) {
	err = s.read(ctx, countersign.CheckIdentity("event store", eventStore), func(t *txn) error {
		found, err = t.readDefinitions(eventStore)
		return err
	})
	return found, err
}

func (t *txn) readDefinitions(eventStore string) (eventlog.Definitions, error) {
	fields := func(d *eventlog.Definitions) []any { return []any{jsonColumn{d}} }
	found, err := queryRow(t, fields, `SELECT definitions FROM event_definitions WHERE event_store = $1`, eventStore)
	if found == nil {
		return eventlog.Definitions{}, err
	}
	return *found, nil
}
