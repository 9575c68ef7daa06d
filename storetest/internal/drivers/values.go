package drivers

import (
	"math"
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
