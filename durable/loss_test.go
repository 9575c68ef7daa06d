package durable_test

import (
	"database/sql"
	"database/sql/driver"
	"encoding/json"
	"log/slog"
	"math/big"
	"net/netip"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// captureWarnings replaces the default logger during a test, which must not be parallel.
func captureWarnings(t *testing.T) *strings.Builder {
	var log strings.Builder
	before := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	t.Cleanup(func() { slog.SetDefault(before) })
	return &log
}

type (
	opaqueMoney  struct{ cents int }
	encodedMoney struct{ cents int }
	writeOnly    struct{ cents int }
	commonFields struct{ By string }

	// generated looks like a message of protobuf.
	generated struct {
		sizeCache int
		Name      string
	}

	// derived computes a field when it is decoded.
	derived struct {
		Name  string
		upper string
	}
)

func (m *encodedMoney) MarshalJSON() ([]byte, error)    { return json.Marshal(m.cents) }
func (m *encodedMoney) UnmarshalJSON(data []byte) error { return json.Unmarshal(data, &m.cents) }
func (writeOnly) MarshalJSON() ([]byte, error)          { return []byte(`{"amount":1}`), nil }
func (*generated) ProtoMessage()                        {}

func (d *derived) UnmarshalJSON(data []byte) error {
	type plain derived
	err := json.Unmarshal(data, (*plain)(d))
	d.upper = strings.ToUpper(d.Name)
	return err
}

// A lossVerdict is what both built-in codecs do with an event.
type lossVerdict int

const (
	kept      lossVerdict = iota
	tolerated             // both codecs log it
	logged                // the default codec logs it, and Types refuses it
	refused
)

func checkLoss[E any](t *testing.T, name string, want lossVerdict, mention string, event E) {
	t.Run(name, func(t *testing.T) {
		log := captureWarnings(t)
		var err error
		for range 2 { // as the hosts of two transactions
			err = tell(t, durable.NewHost(memory.New(), recorder[E](), creating), "1", event)
		}
		named := recorder[Event](durable.Types(2, map[string]Event{"it": event}))
		errOfTypes := tell(t, durable.NewHost(memory.New(), named, creating), "1", Event(event))
		switch want {
		case kept:
			require.NoError(t, err)
			require.NoError(t, errOfTypes)
			assert.Empty(t, log.String())
			return
		case tolerated:
			require.NoError(t, err)
			require.NoError(t, errOfTypes)
			assert.Contains(t, log.String(), mention)
			return
		case logged:
			require.NoError(t, err)
			assert.Equal(t, 1, strings.Count(log.String(), "\n"), log.String())
			assert.Contains(t, log.String(), mention)
		case refused:
			assert.ErrorContains(t, mustBe[*countersign.MalformedError](t, err, countersign.ErrMalformed), mention)
		}
		assert.ErrorContains(t, mustBe[*countersign.MalformedError](t, errOfTypes, countersign.ErrMalformed), mention)
	})
}

func TestEventsThatLoseData(t *testing.T) {
	type withCache struct {
		Item  string
		total opaqueMoney
	}
	amount := opaqueMoney{1999}
	checkLoss(t, "opaque event", refused, "opaqueMoney", amount)
	checkLoss(t, "opaque field", refused, "opaqueMoney", struct{ Total opaqueMoney }{amount})
	checkLoss(t, "embedded", refused, "opaqueMoney", struct{ opaqueMoney }{amount})
	checkLoss(t, "last of a slice", refused, "opaqueMoney", struct{ All []*opaqueMoney }{[]*opaqueMoney{nil, {}, &amount}})
	checkLoss(t, "in a map", refused, "opaqueMoney", struct{ All map[int]opaqueMoney }{map[int]opaqueMoney{7: amount}})
	checkLoss(t, "in an interface", refused, "opaqueMoney", struct{ Any any }{struct{ Total opaqueMoney }{amount}})
	checkLoss(t, "marshaler without an address", refused, "encodedMoney", struct{ Any any }{encodedMoney{5}})

	checkLoss(t, "unexported field", refused, "total", withCache{"book", amount})
	checkLoss(t, "in many elements", refused, "total", struct{ All []withCache }{[]withCache{{}, {"a", amount}, {"b", amount}}})
	checkLoss(t, "struct in an interface", logged, "Details", struct{ Details map[string]any }{map[string]any{"a": Paid{5}}})
	checkLoss(t, "time in a declared interface", logged, "Value", having[driver.Value](time.Now()))
	checkLoss(t, "wrapped event", refused, "embed a struct", having[Event](Paid{5}))
	checkLoss(t, "unexported field in an interface", refused, "total", having[any]([]withCache{{"a", amount}}))
	checkLoss(t, "unexported field under a time", refused, "total", having(map[time.Time]withCache{time.Now(): {"a", amount}}))
	checkLoss(t, "under a normalised key", refused, "opaqueMoney", having(map[lowerKey]opaqueMoney{"A": amount}))
	checkLoss(t, "large integer in an interface", refused, "rounded", struct{ ID any }{int64(1<<53 + 1)})
	checkLoss(t, "no method to decode", refused, "UnmarshalJSON", struct{ Total writeOnly }{writeOnly{5}})
	checkLoss(t, "embedded time", refused, "Item", struct {
		time.Time
		Item string
	}{time.Now(), "book"})
	checkLoss(t, "hidden by another field", refused, "By", struct {
		commonFields
		By string
	}{commonFields{"ann"}, "bob"})

	checkLoss(t, "zero opaque field", kept, "", struct{ Total opaqueMoney }{})
	checkLoss(t, "no fields", kept, "", voided{})
	checkLoss(t, "embedded exported fields", kept, "", struct{ commonFields }{commonFields{"ann"}})
	checkLoss(t, "marshaler", kept, "", struct{ Total encodedMoney }{encodedMoney{5}})
	checkLoss(t, "event that is a marshaler", kept, "", encodedMoney{5})
	checkLoss(t, "protobuf", kept, "", &generated{sizeCache: 3, Name: "ann"})
	checkLoss(t, "computed field", kept, "", derived{"ann", "ANN"})
	checkLoss(t, "left out on purpose", kept, "", struct {
		Total opaqueMoney `json:"-"`
		note  string      `json:"-"` // that is how an unexported field says so
	}{amount, "a"})
	checkLoss(t, "usual types", kept, "", &struct {
		At      time.Time
		Local   *time.Time
		Big     *big.Int
		Address netip.Addr
		Null    sql.NullString
		Raw     json.RawMessage
		Empty   []string `json:",omitempty"`
		Cut     string
		Details map[string]any
		ByDay   map[time.Time]Paid
		Set     map[string]struct{}
		Zero    *int
		mu      sync.Mutex
	}{
		At: time.Now(), Local: new(time.Now().In(time.FixedZone("here", 3600))), Big: big.NewInt(5), Address: netip.MustParseAddr("::1"),
		Null: sql.NullString{Valid: true}, Raw: json.RawMessage(`{ "a": 1 }`), Empty: []string{}, Cut: "é"[:1],
		Details: map[string]any{"n": 1, "list": []string{"a"}, "bytes": []byte("a"), "nothing": nil},
		ByDay:   map[time.Time]Paid{time.Now(): {5}}, Set: map[string]struct{}{"a": {}}, Zero: new(0),
	})
}

func TestDefaultCodecRefusesAStructInAnInterface(t *testing.T) {
	log := captureWarnings(t)
	host := durable.NewHost(memory.New(), recorder[any](), creating)
	type note string
	for _, event := range []any{Paid{5}, &Paid{5}, voided{}, time.Now(), note("late")} {
		assert.ErrorContains(t, mustBe[*countersign.MalformedError](t, tell(t, host, "1", event), countersign.ErrMalformed), "durable.Types")
	}
	require.NoError(t, tell(t, host, "1", any(map[string]any{"paid": 5})))
	require.NoError(t, tell(t, host, "2", any("paid")))
	assert.Empty(t, log.String())
	require.NoError(t, tell(t, host, "3", any(5)))
	assert.Contains(t, log.String(), "int comes back as float64")
}

func TestCodecOfTheUserIsNotChecked(t *testing.T) {
	assert.NoError(t, tell(t, durable.NewHost(memory.New(), recorder[opaqueMoney](jsonCodec(1)), creating), "1", opaqueMoney{5}))
}
