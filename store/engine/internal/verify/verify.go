package verify

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/transfer"
)

// A violation is a record that breaks a rule. Package engine converts it to its type of the same name.
type violation struct {
	Rule   string
	Record string
	Detail string
}

// Run returns the violations that are still there at a second look. progress can be nil.
func Run(ctx context.Context, db driver.Driver, progress func(records int64)) ([]violation, error) {
	v := &verifier{db: db, progress: progress}
	if progress == nil {
		v.progress = func(int64) {}
	}
	switch err := transfer.CheckImport(ctx, v.db); {
	case errors.Is(err, transfer.ErrImportUnfinished): // any record can be missing, so other violations would say nothing
		return []violation{{"import_unfinished", "store", transfer.ErrImportUnfinished.Reason}}, nil
	case err != nil:
		return nil, err
	}
	var all []violation
	for _, part := range []func(ctx context.Context, first, last int64) error{v.owners, v.sequences, v.queues, v.observers, v.others} {
		if err := v.prepare(ctx); err != nil {
			return nil, err
		}
		v.found = nil
		if err := part(ctx, math.MinInt64, math.MaxInt64); err != nil {
			return nil, err
		}
		lasting, err := v.again(ctx, part)
		if err != nil {
			return nil, err
		}
		all = append(all, lasting...)
	}
	erasures, err := erasure.Unfinished(ctx, v.db)
	if err != nil {
		return nil, err
	}
	for _, e := range erasures {
		all = append(all, violation{"erasure_unfinished", e.String(), "some of its records are still stored: if nobody works on it, repeat it or run countersign prune"})
	}
	v.progress(v.records)
	return all, nil
}

// A verifier looks at tables side by side, in the order of their keys.
type verifier struct {
	db       driver.Driver
	progress func(int64)
	records  int64
	found    []suspect
	rest     bool // no parent has the rows that are looked at

	marks map[schema.EffectKey]int64   // the times of owners, and of effects with a time
	tails map[eventlog.Sequence]uint64 // the next numbers
	types map[string]bool              // event types and triggers that are registered

	// The rows of unfinished erasures are incomplete, and are not checked.
	erasing  map[int64]bool // by the key of their parent
	dropping map[countersign.Namespace]bool
}

// A suspect is a violation, if it is still there when its part of the store is looked at again.
type suspect struct {
	key int64 // of the owner, sequence, queue or observer
	violation
}

func (v *verifier) wrong(key int64, rule, record, format string, args ...any) {
	if v.erasing[key] {
		return
	}
	s := suspect{key, violation{rule, record, fmt.Sprintf(format, args...)}}
	if n := len(v.found); n == 0 || v.found[n-1] != s { // many rows of the same parent are one
		v.found = append(v.found, s)
	}
}

func (v *verifier) looked() {
	if v.records++; v.records%10_000 == 0 {
		v.progress(v.records)
	}
}

// again returns the violations that are found each time.
func (v *verifier) again(ctx context.Context, part func(ctx context.Context, first, last int64) error) (lasting []violation, err error) {
	const times = 3
	for found := v.found; len(found) > 0; {
		key := found[0].key
		var same []suspect
		n := 0
		for n < len(found) && found[n].key == key {
			n++
		}
		same, found = found[:n], found[n:]
		for range times {
			if err := v.prepare(ctx); err != nil {
				return nil, err
			}
			v.found = nil
			if err := part(ctx, key, key); err != nil {
				return nil, err
			}
			same = slices.DeleteFunc(slices.Clone(same), func(s suspect) bool {
				return !slices.ContainsFunc(v.found, func(o suspect) bool { return o == s })
			})
			if len(same) == 0 {
				break
			}
		}
		for _, s := range same {
			lasting = append(lasting, s.violation)
		}
	}
	return lasting, nil
}

// prepare reads what is small, and what the checks of other records need.
func (v *verifier) prepare(ctx context.Context) error {
	v.marks, v.tails, v.types = map[schema.EffectKey]int64{}, map[eventlog.Sequence]uint64{}, map[string]bool{}
	v.erasing = map[int64]bool{}
	v.dropping = map[countersign.Namespace]bool{}
	err := erasure.Each(ctx, v.db, func(_ string, e *erasure.Erasure) {
		v.dropping[e.DroppedNamespace()] = true
		for _, p := range e.Parents {
			v.erasing[p.Key] = true
		}
	})
	if err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.MarkTable, func(m schema.MarkRow) { v.marks[schema.EffectKey{Owner: m.Owner, ID: m.Effect}] = m.At }); err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.SequenceTable, func(s schema.SequenceRow) { v.tails[s.Sequence] = s.Next }); err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.TriggerTable, func(t schema.TriggerRow) { v.types["trigger/"+t.EventStore+"\x00"+t.ID] = true }); err != nil {
		return err
	}
	return table.Each(ctx, v.db, schema.DefinitionTable, func(d schema.DefinitionRow) {
		v.types[fmt.Sprintf("type/%s\x00%s\x00%d", d.EventStore, d.Name, d.Generation)] = d.Kind == eventlog.EventTypeDefinition
	})
}

// others verifies the tables that stand alone. Their violations have the key 0.
func (v *verifier) others(ctx context.Context, _, _ int64) error {
	if err := table.Each(ctx, v.db, schema.EffectReceiptTable, func(r receipt.Receipt) {
		v.looked()
		next := v.tails[eventlog.Sequence{Namespace: r.Key.Namespace, Name: r.Sequence}]
		if r.Outcome == receipt.Appended && (r.First > r.Last || r.Last >= next) && !v.dropping[r.Key.Namespace] {
			v.wrong(0, "effect_receipt_events", fmt.Sprintf("receipt of effect %q of occurrence %q", r.Key.Effect, r.Key.Occurrence), "it names the events %d to %d, and the next number is %d", r.First, r.Last, next)
		}
	}); err != nil {
		return err
	}
	var saved []schema.CheckpointRow
	if err := table.Each(ctx, v.db, schema.CheckpointTable, func(c schema.CheckpointRow) { saved = append(saved, c) }); err != nil {
		return err
	}
	for some := range slices.Chunk(saved, table.PageRows) {
		if err := v.checkpoints(ctx, some); err != nil {
			return err
		}
	}
	if err := table.Each(ctx, v.db, schema.EvidenceTable, v.evidence); err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.PropertyTable, v.watermark); err != nil {
		return err
	}
	return v.definitions(ctx)
}

func (v *verifier) checkpoints(ctx context.Context, some []schema.CheckpointRow) error {
	owners := schema.OwnerByID.Find()
	for _, c := range some {
		owners.Add(schema.OwnerRow{ID: c.Owner})
	}
	if err := v.db.Read(ctx, &owners.Read); err != nil {
		return err
	}
	positions := map[string]uint64{}
	for o := range owners.Each {
		positions[o.ID] = o.Position
	}
	for _, c := range some {
		v.looked()
		what := fmt.Sprintf("checkpoint of projection %q for owner %q", c.Projection, c.Owner)
		if at, known := positions[c.Owner]; !known || c.Through > at {
			v.wrong(0, "checkpoint_past_owner", what, "it is at position %d, and the owner at %d", c.Through, at)
		}
		if err := (proof.Checkpoint{Through: c.Through, ProjectionVersion: c.Version, Entries: schema.DecodeEntries(c.Entries)}).Validate(); err != nil {
			v.wrong(0, "checkpoint", what, "%v", err)
		}
	}
	return nil
}
