package verify

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// It is no violation if more jobs run than a limit allows: a limit can be lowered, or given to a kind, while they run. Neither is a
// running job without a place, since an older release can have claimed it.

var epochAt = table.With(schema.OccurrenceAt, table.Show("queue_key number epoch"))

// limits verifies the three tables of named limits.
func (v *verifier) limits(ctx context.Context) error {
	if err := each(ctx, v, schema.LimitTable, v.limit); err != nil {
		return err
	}
	if err := each(ctx, v, schema.LimitedTriggerTable, v.limitedTrigger); err != nil {
		return err
	}
	return each(ctx, v, schema.LimitKeyTable, v.limitKey)
}

func describeLimit(eventStore, name string) string {
	return fmt.Sprintf("limit %q of event store %q", name, eventStore)
}

func (v *verifier) limit(row schema.LimitRow) {
	v.looked()
	if err := cmp.Or(checkLimit(row.LimitDefinition), checkLimitValues(row.Override)); err != nil {
		v.wrong(0, "limit_values", describeLimit(row.EventStore, row.Name), "%v", err)
	}
}

func (v *verifier) limitedTrigger(row schema.LimitedTriggerRow) {
	v.looked()
	what := fmt.Sprintf("trigger %q of event store %q", row.Trigger, row.EventStore)
	if len(row.Limits) == 0 || !slices.Equal(row.Limits, slices.Compact(slices.Sorted(slices.Values(row.Limits)))) {
		v.wrong(0, "limit_names", what, "the list of its limits is empty, damaged or out of order")
		return
	}
	for _, name := range row.Limits {
		v.needLimit(row.EventStore, name, what)
	}
}

func (v *verifier) needLimit(eventStore, name, what string) {
	lookUp := schema.LimitRow{EventStore: eventStore, LimitDefinition: occurrence.LimitDefinition{Name: name}}
	refer(v, limits.LimitByName, lookUp, func(found *schema.LimitRow) {
		if found == nil {
			v.wrong(0, "limit_missing", what, "the limit %q is not stored", name)
		}
	})
}

func (v *verifier) limitKey(row schema.LimitKeyRow) {
	v.looked()
	what := fmt.Sprintf("key %q of %s", row.Key, describeLimit(row.EventStore, row.Limit))
	if err := cmp.Or(checkLimitValues(row.Configured), checkLimitValues(row.Override)); err != nil {
		v.wrong(0, "limit_values", what, "%v", err)
	}
	if !row.UsedAt.IsZero() || row.Override != "" { // a program can configure a key before any worker has stored the limit
		v.needLimit(row.EventStore, row.Limit, what)
	}
	places, isValid := limits.DecodePlaces(row.Places)
	if !isValid {
		v.wrong(0, "limit_places", what, "the list of its running jobs is damaged, so the limit can be exceeded")
		return
	}
	isListed := map[limits.Place]bool{}
	for _, p := range places {
		if isListed[p] {
			v.wrong(0, "limit_places", what, "job number %d has two places", p.Number)
		}
		isListed[p] = true
		refer(v, epochAt, schema.OccurrenceRowAt(p.Queue, p.Number), func(job *schema.OccurrenceRow) {
			if job != nil && job.Epoch < p.Epoch {
				v.wrong(0, "limit_places", what, "job number %d has a place for epoch %d, which it has not reached", p.Number, p.Epoch)
			}
		})
	}
}

// checkLimit checks a definition as a claim does.
func checkLimit(d occurrence.LimitDefinition) error {
	claim := occurrence.ClaimOccurrences{Scope: countersign.DefaultScope(), Worker: "verify", Limits: map[string][]occurrence.LimitDefinition{"verify": {d}}}
	return claim.Check()
}

// checkLimitValues checks a column that has [schema.LimitValues].
func checkLimitValues(column string) error {
	var values schema.LimitValues
	if column != "" && json.Unmarshal([]byte(column), &values) != nil {
		return errors.New("its values are not the JSON of a concurrency and a rate limit")
	}
	options := values.Over(occurrence.LimitOptions{})
	if options == (occurrence.LimitOptions{}) { // values can lift a limit
		return nil
	}
	return checkLimit(occurrence.LimitDefinition{Name: "values", LimitOptions: options})
}
