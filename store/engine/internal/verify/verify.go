package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/erasure"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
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
func Run(ctx context.Context, db driver.Driver, hasOptimists bool, progress func(records int64)) ([]violation, error) {
	v := &verifier{db: db, hasOptimists: hasOptimists, progress: progress}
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
		if err := v.check(ctx, part, math.MinInt64, math.MaxInt64); err != nil {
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

	hasOptimists bool // claims can raise the bound of a trigger's leases after their commits

	references []reference   // checks that wait for a look-up
	flows      []pendingFlow // whose histories are read before the next look-up

	blocked map[jobqueue.OrderKey]schema.OccurrenceRow // the first blocked job of each key since the last look-up

	projections    []schema.ObserverRow
	catalogByStore map[string]*catalog // see catalogOf

	// The rows of unfinished erasures are incomplete, and are not checked.
	erasing  map[int64]bool // by the key of their parent
	dropping map[countersign.Namespace]bool

	now         time.Time // the store's, at the last look
	loweredFrom time.Time // see [prune.LoweredProperty]
}

// A suspect is a violation, if it is still there when its part of the store is looked at again.
type suspect struct {
	key int64 // of the owner, sequence, queue or observer
	violation
	identity violation // the same at each look, even if the store is busy
}

// A moving number is one that ordinary work changes, such as an owner's position. It is shown, and does not tell suspects apart.
type moving uint64

// wrong notes a suspect. If concurrent work can cause it, its record or a number that is not [moving] must differ the next time.
func (v *verifier) wrong(key int64, rule, record, format string, args ...any) {
	if v.erasing[key] {
		return
	}
	s := suspect{key: key, violation: violation{rule, record, fmt.Sprintf(format, args...)}}
	for i, arg := range args {
		if _, isMoving := arg.(moving); isMoving {
			args[i] = moving(0)
		}
	}
	s.identity = violation{rule, record, fmt.Sprintf(format, args...)}
	if n := len(v.found); n == 0 || v.found[n-1] != s { // many rows of the same parent are one
		v.found = append(v.found, s)
	}
}

func (v *verifier) looked() {
	if v.records++; v.records%10_000 == 0 {
		v.progress(v.records)
	}
}

// check sets found to the suspects of a part, ordered by their keys.
func (v *verifier) check(ctx context.Context, part func(ctx context.Context, first, last int64) error, first, last int64) error {
	if err := v.prepare(ctx); err != nil {
		return err
	}
	v.found = nil
	if err := part(ctx, first, last); err != nil {
		return err
	}
	if err := v.resolve(ctx); err != nil {
		return err
	}
	slices.SortStableFunc(v.found, func(a, b suspect) int { return cmp.Compare(a.key, b.key) })
	return nil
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
			if err := v.check(ctx, part, key, key); err != nil {
				return nil, err
			}
			isFound := make(map[violation]bool, len(v.found))
			for _, s := range v.found {
				isFound[s.identity] = true
			}
			same = slices.DeleteFunc(slices.Clone(same), func(s suspect) bool { return !isFound[s.identity] })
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
	if err := v.readTimes(ctx); err != nil {
		return err
	}
	v.catalogByStore = map[string]*catalog{}
	return v.readProjections(ctx)
}

// others verifies the tables that stand alone. Their violations have the key 0.
func (v *verifier) others(ctx context.Context, _, _ int64) error {
	if err := each(ctx, v, schema.EffectReceiptTable, v.effectReceipt); err != nil {
		return err
	}
	for _, check := range []func(context.Context) error{v.checkpoints, v.pagedCheckpoints, v.strayPages, v.timers, v.storeID, v.letters, v.strayLetterParts, v.failures, v.limits, v.newJobs, v.labels} {
		if err := check(ctx); err != nil {
			return err
		}
	}
	if err := table.Each(ctx, v.db, schema.EvidenceTable, v.evidence); err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.RefusedTable, v.refusedDelivery); err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.AnswerTable, v.answer); err != nil {
		return err
	}
	if err := v.messageIDs(ctx); err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.KeyTable, v.subjectKey); err != nil {
		return err
	}
	if err := table.Each(ctx, v.db, schema.PropertyTable, v.property); err != nil {
		return err
	}
	return v.definitions(ctx)
}
