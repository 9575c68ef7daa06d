package drivers

import (
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
)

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
