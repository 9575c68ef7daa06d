package drivers

import (
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/storetest/internal/suite"
)

func (s *driverSession) storeIntegers() {
	s.suspect("an Integer column must hold a signed 64-bit integer and be ordered by its value: not 32 bits, unsigned, floating point, JSON or decimal text")
	s.storeFamily(familyOf(driver.Integer,
		int64(1), int64(0), int64(-1), int64(10), int64(2), int64(1<<32+1), int64(1<<53), int64(1<<53+1),
		int64(math.MaxInt64-1), int64(math.MaxInt64), int64(math.MinInt64), int64(math.MinInt64+1)))
}

func (s *driverSession) storeTexts() {
	s.suspect("a collation or character set of the column or the connection: letter case, trailing spaces, accents and 4-byte characters must all count, as they do in VARBINARY, and an empty text is a value")
	s.storeFamily(familyOf(driver.Text,
		"a", "A", "B", "a ", " a", "a\t", "", // letter case and spaces
		"\u00e4", "a\u0308", "a\u200b", "ß", "ss", // accents, normalisation, and what collations ignore or expand
		"я", "注", "\uff41", "😀", "😁", "?", // UTF-16 sorts the faces before \uff41, and small character sets make ? of them
		"1", "01", "NULL", `'"\`, "{$,}")) // what looks like a number or like syntax
}

func (s *driverSession) storeBytes() {
	s.suspect("a Bytes column must keep and order any bytes, also NUL and those that are no UTF-8: not text, a collation, base64 or a fixed length, and empty bytes are a value")
	var values []any
	for _, text := range []string{"a", "A", "a ", "a\x00", "a\x00b", "", "\x00", "\x00\x00", "\x00\xff", "\x7f", "\x80", "\xfe", "\xff", "\xff\xff", `\x61`} {
		values = append(values, []byte(text))
	}
	s.storeFamily(familyOf(driver.Bytes, values...))
}

// longestInRow is the size up to which all columns of a row get their longest values at once.
const longestInRow = 8 << 10

// storeLongestKeys fills all columns of each row at once. The values of a column differ only at their ends.
func (s *driverSession) storeLongestKeys() {
	s.suspect("a column is too short, or an index or a sort covers only a prefix of it: each must hold Column.MaxBytes, all columns of an index at once, and a longer look-up must not be cut")
	isShort := func(c driver.Column) bool { return c.MaxBytes > 0 && c.MaxBytes <= longestInRow }
	noise := incompressible(longestInRow + 64)
	longest := func(t *driver.Table, column int, end string) any {
		c := t.Columns[column]
		from := column * 997 % (len(noise) - c.MaxBytes) // columns don't repeat each other
		return textAs(c, noise[from:from+c.MaxBytes-len(end)]+end)
	}
	s.storeFamily(valueFamily{
		values: func(t *driver.Table, column int) []any {
			c := t.Columns[column]
			if !isShort(c) {
				return nil
			}
			whole := TextOf(longest(t, column, "b"))
			return []any{
				textAs(c, whole+"x"), longest(t, column, "c"), textAs(c, whole[:len(whole)-1]), textAs(c, whole),
				textAs(c, strings.Repeat("😀", c.MaxBytes/len("😀"))), longest(t, column, "a"),
			}
		},
		filler: func(t *driver.Table, column, n int) any {
			if !isShort(t.Columns[column]) {
				return serialValue(t, column, n)
			}
			return longest(t, column, TextOf(serialValue(t, column, n)))
		},
	})
}

// storeLargeValues tries the columns that are too large for storeLongestKeys. To be quick, it fills only one column of each size
// completely. The others get more than the 64 KiB of MySQL's TEXT and BLOB.
func (s *driverSession) storeLargeValues() {
	const usual, unlimited = 66 << 10, 1<<20 + 1
	s.suspect("a column is too short, or the database limits the size of a value, a row or a packet: each column must hold Column.MaxBytes, and needs the largest type if that is 0")
	isTried := map[driver.Column]bool{}
	for _, m := range s.emptyModels() {
		t := m.table
		var rows [][]any
		for i, c := range t.Columns {
			size := c.MaxBytes
			if size == 0 {
				size = unlimited
			}
			if c.Type == driver.Integer || size <= longestInRow {
				continue
			}
			like := driver.Column{Type: c.Type, MaxBytes: size}
			if isTried[like] {
				size = min(size, usual)
			}
			isTried[like] = true
			row := serialRow(t, i)
			row[i] = textAs(c, incompressible(size))
			rows = append(rows, row)
		}
		if rows != nil {
			s.store(m, RowWrite(driver.Insert, t, rows...))
			s.compare(m, ScanOf(t, nil))
		}
	}
}

// incompressible returns random printable ASCII, always the same.
func incompressible(size int) string {
	random := suite.NewRand(1, 0)
	b := make([]byte, size)
	var bits uint64
	for i := range b {
		if i%8 == 0 {
			bits = random.Uint64()
		}
		b[i] = '!' + byte(bits)%('~'-'!'+1)
		bits >>= 8
	}
	return string(b)
}

// A valueFamily has values that a careless column confuses or changes. Every column of every table is tried with them, since one
// wrong column is enough to lose data.
type valueFamily struct {
	// values returns those for a column, or nil. One that is too long for the column is only looked for.
	values func(t *driver.Table, column int) []any

	// filler returns a value that differs for each n, for an indexed column that is not being tried.
	filler func(t *driver.Table, column, n int) any
}

// familyOf returns the family that has the same values for all columns of a type.
func familyOf(of driver.Type, values ...any) valueFamily {
	return valueFamily{filler: serialValue, values: func(t *driver.Table, column int) []any {
		if t.Columns[column].Type != of {
			return nil
		}
		return values
	}}
}

// A valueGroup is the rows that try one column of an index. They are equal in the columns before it, and in a key or a unique index
// also in those behind it. So only this column tells them apart.
type valueGroup struct {
	index *driver.Index
	place int     // of the column in the index
	rows  [][]any // one for each value, also for those that are not stored
}

func (s *driverSession) storeFamily(f valueFamily) {
	for _, m := range s.emptyModels() {
		t := m.table
		groups, rows := f.rowsFor(t)
		if len(rows) == 0 {
			continue
		}
		s.store(m, RowWrite(driver.Insert, t, rows...))
		s.compareTable(m)
		for _, g := range groups {
			key := t.PrimaryKey()
			s.compare(m, LookUpRows(&driver.Query{Table: t, Index: g.index, Equal: g.place + 1, Columns: key}, g.rows...))
			s.compare(m, LookUpRows(&driver.Query{Table: t, Index: g.index, Equal: g.place, After: 1, Columns: key}, g.rows[0]))
		}
		s.changeLookalikes(m, groups)
	}
}

// changeLookalikes changes and deletes some rows of the groups of the primary key. The rows with similar keys must stay as they are.
func (s *driverSession) changeLookalikes(m *TableModel, groups []valueGroup) {
	t := m.table
	_, plain := updatableColumns(t)
	var updated, deleted [][]any
	for _, g := range groups {
		if g.index != nil {
			continue
		}
		deleted = append(deleted, g.rows[0], g.rows[2])
		row := serialRow(t, 0)
		if copy(row, g.rows[1][:t.Key]); m.Stored(row) != nil {
			updated = append(updated, row)
		}
	}
	if deleted != nil {
		s.store(m, rowUpdate(t, plain, updated...), RowWrite(driver.Delete, t, deleted...))
		s.compare(m, ScanOf(t, nil))
	}
}

// rowsFor returns the groups of a table, and the rows to store. The columns outside of indexes take the family's values in turn.
func (f valueFamily) rowsFor(t *driver.Table) (groups []valueGroup, stored [][]any) {
	values := make([][]any, len(t.Columns))
	for c := range values {
		values[c] = f.values(t, c)
	}
	unordered := slices.Clone(t.All())
	for _, x := range KeyAndIndexes(t) {
		unordered = slices.DeleteFunc(unordered, func(c int) bool { return slices.Contains(IndexOrder(t, x), c) })
	}
	n := 0
	newRow := func() []any {
		n++
		row := make([]any, len(t.Columns))
		for c := range row {
			row[c] = f.filler(t, c, n)
		}
		for _, c := range unordered {
			if len(values[c]) > 0 && fitsColumn(t.Columns[c], values[c][n%len(values[c])]) {
				row[c] = values[c][n%len(values[c])]
			}
		}
		return row
	}

	m := NewTableModel(t)
	keep := func(row []any) {
		if m.Stored(row) == nil && m.Allows(row) { // a filler can be one of the values
			m.Apply(RowWrite(driver.Insert, t, row))
			stored = append(stored, row)
		}
	}
	for _, x := range KeyAndIndexes(t) {
		order := IndexOrder(t, x)
		for place, column := range order {
			if len(values[column]) == 0 {
				continue
			}
			shared := order[:place]
			if x == nil || x.Unique {
				shared = order
			}
			g, first := valueGroup{index: x, place: place}, newRow()
			for _, v := range values[column] {
				row := newRow()
				for _, c := range shared {
					row[c] = first[c]
				}
				row[column] = v
				if x != nil && x.Without != 0 {
					row[x.Without] = nil
				}
				if g.rows = append(g.rows, row); fitsColumn(t.Columns[column], v) {
					keep(row)
				}
			}
			groups = append(groups, g)
		}
	}
	if groups == nil {
		for range slices.MaxFunc(values, func(a, b []any) int { return len(a) - len(b) }) {
			keep(newRow())
		}
	}
	return groups, stored
}

// separateKeyColumns uses keys that are the same, or begin with each other, if their columns are joined or matched as patterns.
func (s *driverSession) separateKeyColumns() {
	s.suspect("the columns of a key are joined with a separator that a value can contain, or one that sorts after some characters")
	answers := NewTableModel(EngineTable("answers"))
	keys := [][]any{{"a", "z"}, {"a", "bc"}, {"ab", "c"}, {"A", "c"}, {"a ", "c"}, {"a%", "c"}, {"a_", "c"}, {"a*", "c"}, {`a\`, "c"}, {"a😀", "c"}}
	for _, separator := range "\x01\x1f #,-./:|~" {
		keys = append(keys, []any{"a" + string(separator) + "b", "c"}, []any{"a", "b" + string(separator) + "c"})
	}
	longest := strings.Repeat("l", answers.table.Columns[0].MaxBytes)
	s.storeKeys(answers, append(keys, []any{longest, "c"}))
	tags := NewTableModel(EngineTable("event_tags"))
	keys = nil
	for _, sequence := range []int64{1, 10, 255, 256, math.MaxInt64} {
		for _, tag := range []string{"", "a", "a\x00", "a\x00\xff", "a\xff", "\xff", "\xff\xff"} {
			keys = append(keys, []any{sequence, []byte(tag), int64(-1)}, []any{sequence, []byte(tag), int64(math.MaxInt64)})
		}
	}
	s.storeKeys(tags, keys)

	s.suspect("DeleteAll must compare whole values, not a prefix or a pattern as LIKE does, use all values that it is given, and count the rows")
	for _, key := range [][]any{{longest + "x"}, {"a%"}, {"a_"}, {"a*"}, {`a\`}, {"a", "b"}, {"a", "bc"}, {"a"}, {"a"}} {
		s.deleteAll(answers, key...)
	}
	s.compareTable(answers)
	for _, key := range [][]any{{int64(10), []byte("a")}, {int64(10), []byte("\xff")}, {int64(10), []byte{}}, {int64(1)}, {int64(255)}, {int64(math.MaxInt64)}} {
		s.deleteAll(tags, key...)
	}
	s.compareTable(tags)
}

// storeKeys inserts a row for each key, and finds the rows by each beginning of their keys.
func (s *driverSession) storeKeys(m *TableModel, keys [][]any) {
	t := m.table
	var rows [][]any
	for n, key := range keys {
		rows = append(rows, slices.Concat(key, serialRow(t, n)[t.Key:]))
	}
	s.store(m, RowWrite(driver.Insert, t, rows...))
	s.compareTable(m)
	for equal := 1; equal <= t.Key; equal++ {
		distinct := slices.CompactFunc(slices.Clone(rows), func(a, b []any) bool { return IsSameRow(a[:equal], b[:equal]) })
		s.compare(m, LookUpRows(&driver.Query{Table: t, Equal: equal}, distinct...))
	}
}
