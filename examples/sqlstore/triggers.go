package sqlstore

import (
	"cmp"
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
	"github.com/countersign/countersign/trigger/rules"
)

var _ store.TriggerStore = (*Store)(nil)

// RegisterTriggers implements [store.TriggerStore].
func (s *Store) RegisterTriggers(ctx context.Context, req trigger.RegisterTriggers) (trigger.Registered, error) {
	eventStore := cmp.Or(req.EventStore, countersign.DefaultScope().EventStore)
	unknown := func(err error) error { return &trigger.UnknownOutcomeError{Err: err} }
	var result trigger.Registered
	err := s.write(ctx, req.Check(), unknown, func(t *txn) error {
		if _, err := t.lockEventStore(eventStore); err != nil {
			return err
		}
		stored, err := t.newestTriggers(eventStore)
		if err != nil {
			return err
		}
		newest := map[string]trigger.Definition{}
		for _, d := range stored {
			newest[d.ID] = d
		}
		put, revisions := rules.DecideRegistration(newest, req, s.now())
		for _, d := range put { // a revision that exists already has got a new name
			err := t.exec(`INSERT INTO triggers (event_store, id, revision, name, payload_schema, registered_at)
				VALUES ($1, $2, $3, $4, $5, $6) ON CONFLICT (event_store, id, revision) DO UPDATE SET name = $4`,
				eventStore, d.ID, d.Revision, d.Name, d.Schema, timeColumn{&d.RegisteredAt})
			if err != nil {
				return err
			}
		}
		result = trigger.Registered{Revisions: revisions, Changed: len(put) > 0}
		return nil
	})
	if err != nil {
		return trigger.Registered{}, err
	}
	return result, nil
}

// ReadTriggers implements [store.TriggerStore]. It returns all revisions of one trigger, or the newest revision of
// each.
func (s *Store) ReadTriggers(ctx context.Context, req trigger.ReadTriggers) (found []trigger.Definition, err error) {
	eventStore := cmp.Or(req.EventStore, countersign.DefaultScope().EventStore)
	err = s.read(ctx, req.Check(), func(t *txn) error {
		if req.ID == "" {
			found, err = t.newestTriggers(eventStore)
		} else {
			found, err = t.revisionsOf(eventStore, req.ID)
		}
		return err
	})
	return found, err
}

func (t *txn) newestTriggers(eventStore string) ([]trigger.Definition, error) {
	return query(t, triggerFields, selectTriggers+` WHERE event_store = $1 AND NOT EXISTS (
			SELECT 1 FROM triggers newer
			WHERE newer.event_store = $1 AND newer.id = triggers.id AND newer.revision > triggers.revision
		) ORDER BY id`, eventStore)
}

// revisionsOf returns the revisions of a trigger, the oldest first.
func (t *txn) revisionsOf(eventStore, id string) ([]trigger.Definition, error) {
	return query(t, triggerFields, selectTriggers+` WHERE event_store = $1 AND id = $2 ORDER BY revision`, eventStore, id)
}

const selectTriggers = `SELECT id, revision, name, payload_schema, registered_at FROM triggers`

func triggerFields(d *trigger.Definition) []any {
	return []any{&d.ID, &d.Revision, &d.Name, &d.Schema, timeColumn{&d.RegisteredAt}}
}
