package mongo

import (
	"context"
	"maps"
	"slices"
	"sort"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A find is one query: for all rows that are looked up by one field, or for ranges that have
// a limit.
type find struct {
	collection  *mongo.Collection
	field       string
	spans       []span
	single      map[string][]lookUp // by place
	limit       int
	order       int
	busy        map[string]bool // the _ids that reads with Skip leave out
	only        []string        // if it is not nil, the range has just these places: see optimist.go
	isAscending bool            // the spans ascend, and don't overlap
}

// A lookUp is one of those of a read.
type lookUp struct{ read, of int }

// A span is a look-up of all rows from one place on and before another.
type span struct {
	lookUp
	low, high string
}

func (s span) filter() bson.D {
	return bson.D{{Key: "$gte", Value: s.low}, {Key: "$lt", Value: s.high}}
}

// maxFilterBytes bounds the places in one query, far below the 16 MiB of a document.
const maxFilterBytes = 4 << 20

// plan divides the look-ups of reads into queries.
func (s *Store) plan(reads []*driver.Read) []*find {
	var finds []*find
	type way struct {
		collection *mongo.Collection
		field      string
	}
	together, size := map[way]*find{}, map[way]int{}
	for n, r := range reads {
		by := way{s.collectionOf(r.Table), fieldOf(r.Query)}
		if spans := ascendingSpans(n, r); spans != nil {
			for window := range slices.Chunk(spans, widestWindow) {
				f := &find{collection: by.collection, field: by.field, spans: window, order: 1, isAscending: true}
				if r.Single() { // the server takes a list of places faster than as many ranges
					for _, one := range window {
						f.only = append(f.only, one.low)
					}
				}
				finds = append(finds, f)
			}
			continue
		}
		for i := range r.LookUps.Len() {
			one, at := spanOf(r, lookUp{n, i})
			if r.Limit > 0 && !r.Single() || r.MaxBytes > 0 && !r.Single() {
				f := &find{collection: by.collection, field: by.field, spans: []span{one}, limit: r.Limit, order: 1}
				if r.Descending {
					f.order = -1
				}
				finds = append(finds, f)
				continue
			}
			f := together[by]
			if f == nil || size[by] > maxFilterBytes {
				f = &find{collection: by.collection, field: by.field, single: map[string][]lookUp{}}
				together[by], size[by] = f, 0
				finds = append(finds, f)
			}
			size[by] += len(at)
			if r.Single() {
				f.single[at] = append(f.single[at], one.lookUp)
			} else {
				f.spans = append(f.spans, one)
			}
		}
	}
	return finds
}

// spanOf returns the span of a look-up, and the place of its Equal columns.
func spanOf(r *driver.Read, l lookUp) (one span, at string) {
	given := r.LookUps.Row(l.of)
	at = placeOf(r.Table, given[:r.Equal]...)
	one = span{l, at, beyond(at)}
	if r.After > 0 {
		one.low = beyond(placeOf(r.Table, given...))
	}
	if r.Below != nil && r.Below[l.of] != "" { // WiredTiger steps over deleted entries until it writes their page
		one.high = placeOf(r.Table, append(slices.Clone(given[:r.Equal]), r.Below[l.of])...)
	}
	if r.Until != nil && !r.Lock { // for a read that locks, the hint bounds its offers: see optimist.go
		one.high = endOfUntil(r, l.of)
	}
	one.high = max(one.high, one.low) // a cursor can be past a hint, and joinAdjacent needs ends in order
	return one, at
}

// endOfUntil returns the first place that a look-up does not need, by [driver.Read].Until.
func endOfUntil(r *driver.Read, of int) string {
	return beyond(placeOf(r.Table, append(slices.Clone(r.LookUps.Row(of)[:r.Equal]), r.Until[of])...))
}

// ascendingSpans returns the spans of a read whose only limit is MaxBytes, if its result has the order of the index. Then they can share a
// query, which ends at that size. Otherwise it returns nil.
func ascendingSpans(n int, r *driver.Read) (spans []span) {
	if r.MaxBytes == 0 || r.Limit > 0 || r.Descending || r.Merged || r.Lock || r.LookUps.Len() < 2 {
		return nil
	}
	for i := range r.LookUps.Len() {
		one, _ := spanOf(r, lookUp{n, i})
		spans = append(spans, one)
	}
	if hasOverlap(spans) {
		return nil
	}
	return spans
}

// filter returns the query's filter.
func (f *find) filter() bson.D {
	if f.only != nil {
		return bson.D{{Key: f.field, Value: bson.D{{Key: "$in", Value: f.only}}}}
	}
	var any bson.A
	if len(f.single) > 0 {
		places := slices.Sorted(maps.Keys(f.single))
		if len(places) == 1 {
			any = append(any, bson.D{{Key: f.field, Value: places[0]}})
		} else {
			any = append(any, bson.D{{Key: f.field, Value: bson.D{{Key: "$in", Value: places}}}})
		}
	}
	for _, s := range joinAdjacent(f.spans) {
		any = append(any, bson.D{{Key: f.field, Value: s.filter()}})
	}
	if len(any) == 1 {
		return any[0].(bson.D)
	}
	return bson.D{{Key: "$or", Value: any}}
}

func (f *find) isBusy(document bson.Raw) bool {
	id, _ := document.Lookup("_id").StringValueOK()
	return f.busy[id]
}

// partitions returns those in which the query can find rows.
func (f *find) partitions(d *directory, reads []*driver.Read) partitionSet {
	set := partitionSet{}
	add := func(l lookUp) { set[d.partitionOf(lookUpFragment(reads[l.read], l.of))] = true }
	for _, same := range f.single {
		add(same[0])
	}
	for _, s := range f.spans {
		add(s.lookUp)
	}
	return set
}

// A found row belongs to a look-up.
type found struct {
	of   int
	at   string // its place in the index
	row  []any
	size int
}

// find carries the queries out, and gives each read its rows.
func (s *Store) find(ctx context.Context, finds []*find, reads []*driver.Read) error {
	rows := make([][]found, len(reads))
	finds, err := s.findManyRanges(ctx, finds, reads, rows)
	if err != nil {
		return err
	}
	finds, err = s.findManyPages(ctx, finds, reads, rows)
	if err != nil {
		return err
	}
	if err := s.findAll(ctx, finds, reads, rows); err != nil {
		return err
	}
	for n, r := range reads {
		shown := r.Shown()
		r.Found = driver.Rows{Width: len(shown)}
		size := 0
		slices.SortStableFunc(rows[n], func(a, b found) int {
			if !r.Merged && a.of != b.of {
				return a.of - b.of
			}
			x, y := a.at, b.at
			if r.Merged {
				x, y = afterEqual(r, a), afterEqual(r, b)
			}
			if r.Descending {
				return strings.Compare(y, x)
			}
			return strings.Compare(x, y)
		})
		if r.Merged && r.Limit > 0 && len(rows[n]) > r.Limit {
			rows[n] = rows[n][:r.Limit]
		}
		for _, f := range rows[n] {
			for _, c := range shown {
				r.Found.Values = append(r.Found.Values, f.row[c])
			}
			if size += f.size; r.MaxBytes > 0 && size > r.MaxBytes {
				break
			}
		}
	}
	return nil
}

// findAll carries queries out with as few commands as it can. It leaves out a query if earlier ones have found all
// that the MaxBytes of its read allows.
func (s *Store) findAll(ctx context.Context, finds []*find, reads []*driver.Read, rows [][]found) error {
	sizes := make([]int, len(reads))
	isCut := func(f *find) bool {
		most := f.maxBytes(reads)
		return most > 0 && !reads[f.spans[0].read].Merged && sizes[f.spans[0].read] > most
	}
	for _, batch := range s.batchesOf(finds, reads, isInTransaction(ctx)) {
		batch = slices.DeleteFunc(batch, isCut)
		results, err := s.findUnited(ctx, batch, reads)
		if err != nil {
			return err
		}
		for i, f := range batch {
			if results[i] == nil && !isCut(f) {
				results[i] = make([][]found, len(reads))
				if err := s.findSome(ctx, f, reads, results[i]); err != nil {
					return err
				}
			}
			for n, more := range results[i] {
				rows[n] = append(rows[n], more...)
				for _, row := range more {
					sizes[n] += row.size
				}
			}
		}
	}
	return nil
}

func isInTransaction(ctx context.Context) bool {
	session := mongo.SessionFromContext(ctx)
	return session != nil && session.TransactionRunning()
}

// maxBytes returns the size after which a query stops reading its cursor, or 0.
func (f *find) maxBytes(reads []*driver.Read) int {
	if f.order == 0 {
		return 0
	}
	return reads[f.spans[0].read].MaxBytes
}

// afterEqual returns the place of a row behind the columns that its look-up gives.
func afterEqual(r *driver.Read, f found) string {
	return f.at[len(placeOf(r.Table, r.LookUps.Row(f.of)[:r.Equal]...)):]
}

func (s *Store) findSome(ctx context.Context, f *find, reads []*driver.Read, rows [][]found) error {
	if mongo.SessionFromContext(ctx) != nil { // in a session, a command that is under way is waited for
		late, cancel := patient(ctx)
		defer cancel()
		ctx = late
	}
	o := options.Find().SetBatchSize(batchSize)
	if s.needsHint(f) {
		o.SetHint(bson.D{{Key: f.field, Value: 1}})
	}
	if f.order != 0 {
		o.SetSort(bson.D{{Key: f.field, Value: f.order}}).SetLimit(int64(f.limit))
	}
	if fields := s.fieldsOf(f, reads); fields != nil {
		o.SetProjection(fields)
	}
	cursor, err := f.collection.Find(ctx, s.filterOf(f, reads), o)
	if err != nil {
		return err
	}
	defer func() { _ = cursor.Close(context.WithoutCancel(ctx)) }()
	size := 0
	for cursor.Next(ctx) {
		bytes, err := s.distribute(f, cursor.Current, reads, rows)
		if err != nil {
			return err
		}
		size += bytes
		if most := f.maxBytes(reads); most > 0 && size > most {
			return nil
		}
	}
	return cursor.Err()
}

// batchSize is how many documents a reply of the server may have.
const batchSize = 10_000

// needsHint reports whether a query names its index.
func (s *Store) needsHint(f *find) bool {
	switch {
	case s.isSharded(): // or the server tries to scan the partition
		return true
	case s.isRouted && f.field != "_id": // as in syncOwnShards, which a user's transaction does not call
		return true
	}
	// Without a hint the server plans each range by itself. It could also keep a plan that leaves out busy rows along _id.
	return f.order != 0 && (len(f.spans) > 1 || len(f.busy) > 0)
}

// filterOf is [find.filter] for the layout of the store, and without busy rows.
func (s *Store) filterOf(f *find, reads []*driver.Read) bson.D {
	filter := f.filter()
	if f.order != 0 && len(f.busy) > 0 && reads[f.spans[0].read].Skip { // busy rows must not use up the limit
		free := bson.D{{Key: "_id", Value: bson.D{{Key: "$nin", Value: slices.Sorted(maps.Keys(f.busy))}}}}
		filter = bson.D{{Key: "$and", Value: bson.A{filter, free}}}
	}
	if s.isSharded() {
		filter = f.partitions(s.directory, reads).narrow(filter)
	}
	return filter
}

// fieldsOf returns the projection of a query, or nil. A page of whole documents could be very large.
func (s *Store) fieldsOf(f *find, reads []*driver.Read) bson.D {
	if f.order == 0 {
		return nil
	}
	r := reads[f.spans[0].read]
	if len(r.Shown()) == len(r.Table.Columns) {
		return nil
	}
	fields := bson.D{{Key: f.field, Value: 1}}
	if s.isSharded() {
		fields = append(fields, bson.E{Key: partitionField, Value: 1})
	}
	for _, c := range r.Shown() {
		if c >= r.Table.Key {
			fields = append(fields, bson.E{Key: r.Table.Columns[c].Name, Value: 1})
		}
	}
	return fields
}

// distribute gives a document to the look-ups that it answers, and returns the size of their rows.
func (s *Store) distribute(f *find, document bson.Raw, reads []*driver.Read, rows [][]found) (size int, _ error) {
	at, _ := document.Lookup(f.field).StringValueOK()
	of := f.single[at]
	spans := f.spans
	if f.isAscending {
		first := sort.Search(len(spans), func(i int) bool { return at < spans[i].high })
		spans = spans[first:min(first+1, len(spans))]
	}
	for _, s := range spans {
		if at >= s.low && at < s.high {
			of = append(of[:len(of):len(of)], s.lookUp)
		}
	}
	for _, l := range of {
		if reads[l.read].Skip && f.isBusy(document) {
			continue
		}
		row, err := rowOf(reads[l.read], document)
		if err != nil {
			return 0, err
		}
		s.directory.learnDocument(reads[l.read].Table, row, document)
		bytes := 0
		for _, c := range reads[l.read].Shown() {
			bytes += driver.BytesOf(row[c])
		}
		rows[l.read] = append(rows[l.read], found{of: l.of, at: at, row: row, size: bytes})
		size += bytes
	}
	return size, nil
}
