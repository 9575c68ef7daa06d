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
	"github.com/countersign/countersign/store/engine/internal/importguard"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A violation is a record that breaks a rule. Package storeadmin converts it to its type of the same name.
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
	switch err := importguard.CheckImport(ctx, v.db); {
	case errors.Is(err, importguard.ErrImportUnfinished): // any record can be missing, so other violations would say nothing
		return []violation{{"import_unfinished", "store", importguard.ErrImportUnfinished.Reason}}, nil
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

// together calls f for the rows of a table that begin with the key. Those with a lower key belong to nothing.
func together[R any](ctx context.Context, v *verifier, s *table.Scan[R], key int64, f func(row *R)) error {
	for {
		row, err := s.Next(ctx, v.db)
		if row == nil || err != nil {
			return err
		}
		own := table.FirstKey(s.Table, row)
		if own > key {
			return nil
		}
		if v.looked(); own < key || v.rest {
			v.wrong(own, "row_without_parent", fmt.Sprintf("%s %d", s.Table.Name, own), "nothing has this key")
		} else {
			f(row)
		}
		s.Take()
		if err := v.resolveIfFull(ctx); err != nil {
			return err
		}
	}
}

// parents calls f for the rows of a table with keys from first to last, and then once for what belongs to none of them.
func parents[R any](ctx context.Context, v *verifier, t *table.Table[R], first, last int64, f func(key int64, row *R) error) error {
	for s := table.NewScan(t, first); ; s.Take() {
		row, err := s.Next(ctx, v.db)
		if err != nil {
			return err
		}
		if row == nil || table.FirstKey(t, row) > last {
			break
		}
		key := table.FirstKey(t, row)
		v.looked()
		if err := f(key, row); err != nil || key == last {
			return err
		}
		if err := v.resolveIfFull(ctx); err != nil {
			return err
		}
	}
	v.rest = true
	defer func() { v.rest = false }()
	return f(last, new(R))
}

// each calls f for all rows of a table. Unlike with [table.Each], f can call [refer].
func each[R any](ctx context.Context, v *verifier, t *table.Table[R], f func(row R)) error {
	for s := table.NewScan(t, math.MinInt64); ; s.Take() {
		row, err := s.Next(ctx, v.db)
		if row == nil || err != nil {
			return err
		}
		f(*row)
		if err := v.resolveIfFull(ctx); err != nil {
			return err
		}
	}
}

// skipTo passes over the rows with a lower key.
func skipTo[R any](ctx context.Context, v *verifier, s *table.Scan[R], key int64) error {
	for ; ; s.Take() {
		row, err := s.Next(ctx, v.db)
		if row == nil || err != nil || table.FirstKey(s.Table, row) >= key {
			return err
		}
	}
}

// maxReferences is how many checks wait for the rows that they refer to.
const maxReferences = 250

// A reference is a check that needs a row which its scan does not pass. Such rows are looked up in batches, so that no table has
// to be kept in memory.
type reference struct {
	query  *driver.Query
	lookUp []any

	// index adds the rows of a read to a map. Each value is a pointer to a typed row.
	index func(read *driver.Read, rows map[referenceKey]any)
	check func(row any)
}

type referenceKey struct {
	query  *driver.Query
	lookUp string
}

func keyOf(q *driver.Query, lookUp []any) referenceKey {
	return referenceKey{q, fmt.Sprintf("%#v", lookUp)}
}

// refer calls check later, with the first row that the query finds, or with nil. The query must return the columns that it looks
// up. check should keep copies of the few fields that it needs: a pointer to a row keeps its whole page in memory.
func refer[R any](v *verifier, q *table.Query[R], lookUp R, check func(found *R)) {
	v.references = append(v.references, reference{
		query:  &q.Query,
		lookUp: table.LookUp(q, lookUp),
		index: func(read *driver.Read, rows map[referenceKey]any) {
			typed := table.Find(q)
			typed.Found = read.Found
			for row := range typed.Each {
				rows[keyOf(&q.Query, table.LookUp(q, row))] = &row
			}
		},
		check: func(row any) {
			found, _ := row.(*R)
			check(found)
		},
	})
}

// resolveIfFull runs the checks that wait, if they fill a batch.
func (v *verifier) resolveIfFull(ctx context.Context) error {
	if len(v.references) < maxReferences {
		return nil
	}
	return v.resolve(ctx)
}

// resolve runs the checks that wait, and those that they add, in their order.
func (v *verifier) resolve(ctx context.Context) error {
	if err := v.checkFlows(ctx); err != nil {
		return err
	}
	if err := v.checkBlocked(ctx); err != nil {
		return err
	}
	for len(v.references) > 0 {
		waiting := v.references
		v.references = nil
		if err := v.lookUp(ctx, waiting); err != nil {
			return err
		}
	}
	return nil
}

// lookUp runs some checks, with one read.
func (v *verifier) lookUp(ctx context.Context, waiting []reference) error {
	var reads []*driver.Read
	var firstOfRead []reference
	readOf := map[*driver.Query]*driver.Read{}
	rows := map[referenceKey]any{}
	keys := make([]referenceKey, len(waiting))
	for i, r := range waiting {
		read := readOf[r.query]
		if read == nil {
			read = &driver.Read{Query: r.query, LookUps: driver.Rows{Width: len(r.lookUp)}}
			if !read.Single() {
				read.Limit = 1
			}
			readOf[r.query] = read
			reads = append(reads, read)
			firstOfRead = append(firstOfRead, r)
		}
		keys[i] = keyOf(r.query, r.lookUp)
		if _, isAsked := rows[keys[i]]; !isAsked {
			rows[keys[i]] = nil
			read.LookUps.Values = append(read.LookUps.Values, r.lookUp...)
		}
	}
	if err := v.db.Read(ctx, reads...); err != nil {
		return err
	}
	for i, read := range reads {
		firstOfRead[i].index(read, rows)
	}
	isCut := map[*driver.Query]bool{}
	for _, read := range reads {
		isCut[read.Query] = read.Cut()
	}
	for i, r := range waiting {
		if rows[keys[i]] == nil && isCut[r.query] { // it may exist, so it waits for the next read
			v.references = append(v.references, r)
			continue
		}
		r.check(rows[keys[i]])
	}
	return nil
}
