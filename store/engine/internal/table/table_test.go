package table

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/driver"
)

// A sampleRow has a field of each kind. The small ones stand side by side, so that an access of the wrong size changes a neighbour.
type sampleRow struct {
	Key    int64
	Flag   bool
	Digest [32]byte
	Small  uint32
	Large  uint64
	Count  int
	Text   string
	At     time.Time
	Body   []byte
	Note   []byte
	Names  []string
	Tags   []eventlog.Tag
}

var sampleTable = New("samples", func(r *sampleRow) []Column {
	return []Column{
		Key("key", &r.Key),
		Required("small", &r.Small),
		Required("digest", &r.Digest),
		Optional("flag", &r.Flag),
		Required("large", &r.Large),
		Optional("count", &r.Count),
		Optional("text", &r.Text),
		Optional("at", &r.At),
		Required("body", &r.Body),
		Optional("note", &r.Note),
		Optional("names", &r.Names),
		Optional("tags", &r.Tags),
	}
})

func TestRowsComeBackAsTheyWereWritten(t *testing.T) {
	full := sampleRow{
		Key: -1, Flag: true, Digest: [32]byte{0: 1, 31: 2}, Small: math.MaxUint32, Large: math.MaxUint64, Count: -7, Text: "text",
		At: time.UnixMicro(5).UTC(), Body: []byte("body"), Note: []byte("note"), Names: []string{"a"}, Tags: []eventlog.Tag{{Name: "n", Value: "v"}},
	}
	write := Insert(sampleTable, full, sampleRow{Key: 2})
	write.Add(full)

	assert.Equal(t, []any{
		int64(-1), int64(math.MaxUint32), full.Digest[:], int64(1), int64(-1), int64(-7), "text",
		int64(5), []byte("body"), []byte("note"), []byte(`["a"]`), []byte("n\x00v"),
	}, write.Rows.Row(0))
	assert.Equal(t, []any{int64(2), int64(0), make([]byte, 32), nil, int64(0), nil, nil, nil, []byte{}, nil, nil, nil}, write.Rows.Row(1))

	read := Typed(sampleTable, driver.Read{Query: &sampleTable.AllRows.Query, Found: write.Rows})
	assert.Equal(t, []sampleRow{full, {Key: 2, Body: []byte{}}, full}, read.Rows())
	assert.Equal(t, full, read.Row(2))
}

func TestColumnOutsideItsRowPanics(t *testing.T) {
	other := new(sampleRow)
	require.PanicsWithValue(t, "engine: column key is no field of table.sampleRow", func() {
		New("strays", func(*sampleRow) []Column { return []Column{Key("key", &other.Key)} })
	})
}

func TestDerivedQueryIsNotConfirmed(t *testing.T) {
	confirmed := NewQuery(sampleTable, "key", "", Confirmed, Reversed)
	derived := With(confirmed, Locked)
	assert.Equal(t, driver.Query{Table: &sampleTable.Table, Equal: 1, Descending: true, Durable: true}, confirmed.Query)
	assert.Equal(t, driver.Query{Table: &sampleTable.Table, Equal: 1, Descending: true, Lock: true}, derived.Query)
}
