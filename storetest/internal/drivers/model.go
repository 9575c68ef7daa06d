package drivers

import (
	"context"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A TableModel is what a table should hold. It replaces rows and never changes one, so its clones can share them.
type TableModel struct {
	table *driver.Table
	rows  map[string][]any // by the ValuesKey of the primary key
}

// NewTableModel returns the model of an empty table.
func NewTableModel(t *driver.Table) *TableModel {
	return &TableModel{table: t, rows: map[string][]any{}}
}

// Clone returns a snapshot, which can be changed without changing m.
func (m *TableModel) Clone() *TableModel {
	return &TableModel{table: m.table, rows: maps.Clone(m.rows)}
}

// ValuesKey returns a text that is the same only for the same values.
func ValuesKey(values []any) string {
	var b []byte
	for _, v := range values {
		switch v := v.(type) {
		case int64:
			b = binary.AppendVarint(append(b, 'i'), v)
		case string:
			b = append(binary.AppendUvarint(append(b, 't'), uint64(len(v))), v...)
		case []byte:
			b = append(binary.AppendUvarint(append(b, 'b'), uint64(len(v))), v...)
		default:
			b = append(b, 0)
		}
	}
	return string(b)
}

// Stored returns the row that has the same primary key, or nil.
func (m *TableModel) Stored(row []any) []any { return m.rows[ValuesKey(row[:m.table.Key])] }

// isInIndex reports whether a row has an entry in an index.
func isInIndex(x *driver.Index, row []any) bool {
	if x == nil {
		return true
	}
	if x.Without != 0 && row[x.Without] != nil {
		return false
	}
	return !slices.ContainsFunc(x.Columns, func(c int) bool { return row[c] == nil })
}

// Allows reports whether a Put of the row would break no unique index.
func (m *TableModel) Allows(row []any) bool {
	key := m.table.Key
	for _, x := range m.table.Indexes {
		if !x.Unique || !isInIndex(x, row) {
			continue
		}
		for _, other := range m.rows {
			differs := slices.ContainsFunc(x.Columns, func(c int) bool { return !isSameValue(row[c], other[c]) })
			if !differs && isInIndex(x, other) && !IsSameRow(row[:key], other[:key]) {
				return false
			}
		}
	}
	return true
}

// Apply carries out writes that are allowed.
func (m *TableModel) Apply(writes ...driver.Write) {
	for _, w := range writes {
		for i := range w.Len() {
			given := w.Row(i)
			key := ValuesKey(given[:m.table.Key])
			switch w.Kind {
			case driver.Insert, driver.Put:
				m.rows[key] = given
			case driver.Update:
				row := slices.Clone(m.rows[key])
				for j, c := range w.Set {
					row[c] = given[m.table.Key+j]
				}
				m.rows[key] = row
			case driver.Delete:
				delete(m.rows, key)
			}
		}
	}
}

// deleteAll deletes the rows whose key begins with some values, and counts them.
func (m *TableModel) deleteAll(key []any) int {
	before := len(m.rows)
	maps.DeleteFunc(m.rows, func(_ string, row []any) bool { return IsSameRow(row[:len(key)], key) })
	return before - len(m.rows)
}

// checkDeleteAll deletes rows in a transaction and in the model, and compares their numbers.
func (m *TableModel) checkDeleteAll(ctx context.Context, tx driver.Tx, key []any) error {
	got, err := tx.DeleteAll(ctx, m.table, key...)
	if err != nil {
		return fmt.Errorf("DeleteAll of %s in %s: %w", showValues(key), m.table.Name, err)
	}
	if want := m.deleteAll(key); got != want {
		return fmt.Errorf("DeleteAll of %s in %s returned %d, and %d rows have exactly these values", showValues(key), m.table.Name, got, want)
	}
	return nil
}

// An indexEntry is a row, and its values in the columns of an index.
type indexEntry struct{ place, row []any }

// entries returns the entries of an index in their order. That order has no ties, because an index is unique or has all columns of the key.
func (m *TableModel) entries(x *driver.Index) (all []indexEntry) {
	order := IndexOrder(m.table, x)
	for _, row := range m.rows {
		if isInIndex(x, row) {
			all = append(all, indexEntry{place: ColumnsIn(row, order), row: row})
		}
	}
	slices.SortFunc(all, func(a, b indexEntry) int { return driver.Compare(a.place, b.place) })
	return all
}

// Find returns what a read should find. hasTies says that rows of merged look-ups are equal in the columns that they are sorted by, so
// that other orders are right as well.
func (m *TableModel) Find(r *driver.Read) (rows [][]any, hasTies bool) {
	entries := m.entries(r.Index)
	var found []indexEntry
	for i := range r.LookUps.Len() {
		found = append(found, findEntries(entries, r, r.LookUps.Row(i))...)
	}
	if r.Merged {
		slices.SortStableFunc(found, func(a, b indexEntry) int {
			if r.Descending {
				a, b = b, a
			}
			return driver.Compare(a.place[r.Equal:], b.place[r.Equal:])
		})
		for i := 1; i < len(found); i++ {
			hasTies = hasTies || IsSameRow(found[i-1].place[r.Equal:], found[i].place[r.Equal:])
		}
		if r.Limit > 0 {
			found = found[:min(r.Limit, len(found))]
		}
	}
	size := 0
	for _, e := range found {
		row := ColumnsIn(e.row, r.Shown())
		rows = append(rows, row)
		if size += driver.BytesOf(row...); r.MaxBytes > 0 && size > r.MaxBytes {
			break
		}
	}
	return rows, hasTies
}

// findEntries returns the entries of one look-up.
func findEntries(entries []indexEntry, r *driver.Read, given []any) (found []indexEntry) {
	equal := given[:r.Equal]
	first, _ := slices.BinarySearchFunc(entries, equal, func(e indexEntry, equal []any) int { return driver.Compare(e.place[:r.Equal], equal) })
	for _, e := range entries[first:] {
		if !IsSameRow(e.place[:r.Equal], equal) {
			break
		}
		if r.After == 0 || driver.Compare(e.place[:len(given)], given) > 0 {
			found = append(found, e)
		}
	}
	if r.Descending {
		slices.Reverse(found)
	}
	if r.Limit > 0 && !r.Merged {
		return found[:min(r.Limit, len(found))]
	}
	return found
}

// checkRead carries out a read. Its error says how the result differs from the model.
func (m *TableModel) checkRead(ctx context.Context, db driver.Reader, r *driver.Read) error {
	asked := *r // the driver could change it
	if err := db.Read(ctx, r); err != nil {
		return fmt.Errorf("%s: %w", showRead(&asked), err)
	}
	asked.Found = r.Found
	return m.checkFound(&asked)
}

// checkFound compares what a read has found with the model.
func (m *TableModel) checkFound(r *driver.Read) error {
	want, hasTies := m.Find(r)
	got := slices.Collect(slices.Chunk(r.Found.Values, len(r.Shown())))
	columns := r.Shown()
	if r.Until != nil || r.Below != nil { // Below is the same for all look-ups
		at := slices.Index(columns, r.Order()[r.Equal])
		isNeedless := func(row []any) bool {
			switch value := row[at].(type) {
			case int64:
				return value > r.Until[lookUpOf(r, row)]
			case string:
				return r.Below[0] != "" && value >= r.Below[0]
			}
			return false
		}
		want = slices.DeleteFunc(want, isNeedless)
		got = slices.DeleteFunc(got, isNeedless)
	}
	if hasTies {
		columns = r.Order()[r.Equal:]
		want = projectRows(want, r.Shown(), columns)
		got = projectRows(got, r.Shown(), columns)
	}
	if slices.EqualFunc(got, want, IsSameRow) {
		return nil
	}
	d := rowDifference{query: r.Query, columns: columns, got: got, want: want}
	return fmt.Errorf("%s has found %d rows, want %d: %s", showRead(r), len(got), len(want), d)
}

// lookUpOf returns the look-up whose Equal columns a row has, or else the first one.
func lookUpOf(r *driver.Read, row []any) int {
	equal := projectRows([][]any{row}, r.Shown(), r.Order()[:r.Equal])[0]
	for i := range r.LookUps.Len() {
		if IsSameRow(r.LookUps.Row(i)[:r.Equal], equal) {
			return i
		}
	}
	return 0
}

// projectRows keeps only some of the columns that rows have.
func projectRows(rows [][]any, have, keep []int) (projected [][]any) {
	var places []int
	for _, c := range keep {
		places = append(places, slices.Index(have, c))
	}
	for _, row := range rows {
		projected = append(projected, ColumnsIn(row, places))
	}
	return projected
}

// A rowDifference describes the first thing that is wrong in a result.
type rowDifference struct {
	query     *driver.Query
	columns   []int // that the rows have
	got, want [][]any
}

func (d rowDifference) String() string {
	missing, extra := rowsNotIn(d.want, d.got), rowsNotIn(d.got, d.want)
	switch {
	case len(missing) > 0 && len(extra) > 0:
		want := missing[0]
		got := slices.MinFunc(extra, func(a, b []any) int { return len(differingColumns(a, want)) - len(differingColumns(b, want)) })
		at := differingColumns(got, want)[0]
		return fmt.Sprintf("in place of the row %s there is one whose %s is %s, not %s%s",
			d.name(want), d.query.Table.Columns[d.columns[at]].Name, showValue(got[at]), showValue(want[at]), explainChange(want[at], got[at]))
	case len(missing) > 0:
		return "it misses the row " + d.name(missing[0])
	case len(extra) > 0:
		return "it must not find the row " + d.name(extra[0])
	}
	for i := range min(len(d.got), len(d.want)) {
		if !IsSameRow(d.got[i], d.want[i]) {
			return fmt.Sprintf("the order is wrong: row %d is %s, want %s", i+1, d.name(d.got[i]), d.name(d.want[i]))
		}
	}
	return "a row must be there once for each look-up that finds it"
}

// name shows the columns of a row that are in the key or in the query's index, or all if it has none of those.
func (d rowDifference) name(row []any) string {
	var parts []string
	for i, c := range d.columns {
		if c < d.query.Table.Key || slices.Contains(d.query.Order(), c) {
			parts = append(parts, d.query.Table.Columns[c].Name+" "+showValue(row[i]))
		}
	}
	if parts == nil {
		return showValues(row)
	}
	return "(" + strings.Join(parts, ", ") + ")"
}

func rowsNotIn(rows, others [][]any) [][]any {
	has := map[string]bool{}
	for _, row := range others {
		has[ValuesKey(row)] = true
	}
	return slices.DeleteFunc(slices.Clone(rows), func(row []any) bool { return has[ValuesKey(row)] })
}

func differingColumns(a, b []any) (places []int) {
	for i := range a {
		if !isSameValue(a[i], b[i]) {
			places = append(places, i)
		}
	}
	return places
}

// explainChange guesses from a stored value and the one that came back what the column does to it. It returns "" if it can't tell.
func explainChange(want, got any) string {
	if want == nil || got == nil {
		return " (no value, which is nil, must stay apart from an empty value and from 0)"
	}
	if _, isInteger := want.(int64); isInteger {
		return ""
	}
	stored, found := TextOf(want), TextOf(got)
	switch {
	case strings.TrimRight(stored, " \x00") == strings.TrimRight(found, " \x00"):
		return " (the end is trimmed or padded, as in a column of fixed length such as CHAR or BINARY)"
	case strings.HasPrefix(stored, found):
		return " (it looks cut off: is the column too short?)"
	case strings.EqualFold(stored, found):
		return " (the letter case differs: has the column a collation?)"
	case strings.ContainsAny(found, "?\uFFFD") && !strings.ContainsAny(stored, "?\uFFFD"):
		return " (characters were replaced: is the character set of the column or the connection too small?)"
	}
	return ""
}

// showRead describes a read in the words of package driver.
func showRead(r *driver.Read) string {
	var names []string
	for _, c := range r.Order() {
		names = append(names, r.Table.Columns[c].Name)
	}
	options := []string{fmt.Sprint("Equal ", r.Equal)}
	note := func(isSet bool, option ...any) {
		if isSet {
			options = append(options, fmt.Sprint(option...))
		}
	}
	note(r.After > 0, "After ", r.After)
	note(r.Descending, "Descending")
	note(r.Merged, "Merged")
	note(r.Lock, "Lock")
	note(r.Limit > 0, "Limit ", r.Limit)
	note(r.MaxBytes > 0, "MaxBytes ", r.MaxBytes)
	note(r.Until != nil, "Until ", r.Until)
	note(r.Below != nil, "Below ", r.Below)
	return fmt.Sprintf("a read of %s by (%s) with %s for %s", r.Table.Name, strings.Join(names, ", "), strings.Join(options, ", "), showValues(r.LookUps.Values))
}

func showValues(values []any) string {
	const most = 12
	var parts []string
	for _, v := range values[:min(most, len(values))] {
		parts = append(parts, showValue(v))
	}
	if len(values) > most {
		parts = append(parts, fmt.Sprintf("and %d more", len(values)-most))
	}
	return "[" + strings.Join(parts, " ") + "]"
}

// showValue shows texts in ASCII, so that those which look alike can be told apart. Of a long one it shows the ends.
func showValue(v any) string {
	switch v.(type) {
	case nil:
		return "nil"
	case int64:
		return fmt.Sprint(v)
	}
	const end = 8
	text := TextOf(v)
	if len(text) > 4*end {
		return fmt.Sprintf("%+q…%+q (%d bytes)", text[:end], text[len(text)-end:], len(text))
	}
	return fmt.Sprintf("%+q", text)
}

// followTheModel mixes random writes and reads in transactions. It uses few tables, so that the writes meet each other's rows.
func (s *driverSession) followTheModel() {
	const rounds, steps, tables = 15, 8, 4
	s.suspect("a write or a read is wrong after other writes of the same rows, or a transaction does not see its own writes")
	random := suite.NewRand(suite.NewSeed(s), 0)
	models := s.emptyModels()
	random.Shuffle(len(models), func(i, j int) { models[i], models[j] = models[j], models[i] })
	models = models[:tables]
	for range rounds {
		committed := slices.Clone(models)
		seed := random.Uint64() // a body that runs again does the same
		s.transact(s.db, func(ctx context.Context, tx driver.Tx) error {
			random := suite.NewRand(seed, 0)
			for i, m := range committed {
				models[i] = m.Clone()
			}
			for range steps {
				m := models[random.IntN(tables)]
				if err := writeAtRandom(ctx, tx, m, random); err != nil {
					return err
				}
				if random.IntN(2) == 0 { // else a driver can send the write together with the next one
					continue
				}
				if err := m.checkRead(ctx, tx, randomRead(m, true, random)); err != nil {
					return err
				}
			}
			return nil
		})
		for _, m := range models {
			s.compare(m, randomRead(m, false, random))
		}
	}
	for _, m := range models {
		s.compareTable(m)
	}
}

func randomRead(m *TableModel, mayLock bool, random *rand.Rand) *driver.Read {
	indexes := KeyAndIndexes(m.table)
	for {
		k, x := readKinds[random.IntN(len(readKinds))], indexes[random.IntN(len(indexes))]
		r := k.read(m, x, random.IntN(len(IndexOrder(m.table, x))+1), random)
		if r != nil && (mayLock || !k.locks) {
			return r
		}
	}
}

// writeAtRandom makes a change that the table allows, in the transaction and in the model.
func writeAtRandom(ctx context.Context, tx driver.Tx, m *TableModel, random *rand.Rand) error {
	t := m.table
	if random.IntN(12) == 0 {
		return m.checkDeleteAll(ctx, tx, commonRow(t, random)[:1+random.IntN(t.Key)])
	}
	indexed, plain := updatableColumns(t)
	changes := []*driver.Change{{Kind: driver.Insert, Table: t}, {Kind: driver.Put, Table: t}, {Kind: driver.Delete, Table: t}}
	for _, set := range [][]int{indexed, plain} {
		if len(set) > 0 {
			changes = append(changes, &driver.Change{Kind: driver.Update, Table: t, Set: set})
		}
	}
	change := changes[random.IntN(len(changes))]

	// The rows of one statement can be written in any order. So each must be allowed before and after the others, and have its own key.
	before := m.Clone()
	var rows [][]any
	for range 1 + random.IntN(6) {
		row := commonRow(t, random)
		exists := m.Stored(row) != nil
		switch {
		case slices.ContainsFunc(rows, func(other []any) bool { return IsSameRow(other[:t.Key], row[:t.Key]) }):
		case change.Kind == driver.Insert && exists, change.Kind == driver.Update && !exists:
		case before.Allows(row) && m.Allows(row):
			rows = append(rows, row)
			m.Apply(changeWrite(change, [][]any{row}))
		}
	}
	return tx.Write(ctx, changeWrite(change, rows))
}
