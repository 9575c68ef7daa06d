package jsonvalue

import (
	"encoding/json"
	"math/big"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

type emptyMessage struct{ state int }

func (m *emptyMessage) ProtoMessage() { m.state++ }

func checkExportedOf[T any]() error { return CheckExported(reflect.TypeFor[T]()) }

func TestCheckExported(t *testing.T) {
	type hidden struct{ id int }
	type shown struct{ ID int }
	type endless []endless
	_ = hidden{id: 1}
	for i, err := range []error{checkExportedOf[hidden](), checkExportedOf[*hidden](), checkExportedOf[map[string][]*hidden]()} {
		assert.ErrorContains(t, err, "hidden has no exported field", i)
	}
	for i, err := range []error{
		checkExportedOf[shown](), checkExportedOf[struct{ shown }](), checkExportedOf[struct{}](), checkExportedOf[struct{ _ int }](),
		checkExportedOf[any](), checkExportedOf[endless](), checkExportedOf[[]time.Time](), checkExportedOf[big.Int](),
		checkExportedOf[netip.Addr](), checkExportedOf[*emptyMessage](),
	} {
		assert.NoError(t, err, i)
	}
}

func TestUnmarshalRoundsNoInteger(t *testing.T) {
	decode := func(number string) (values []any) {
		assert.NoError(t, Unmarshal([]byte("["+number+",2]"), &values), number)
		return values
	}
	for _, number := range []string{
		"9007199254740993", "19123456789012345678", "-9223372036854775809", strings.Repeat("7", 308),
		"9007199254740993.0", "90071992.54740993e8", "1" + strings.Repeat("0", 30),
	} {
		assert.Equal(t, []any{json.Number(number), json.Number("2")}, decode(number))
	}
	// Handlers assert float64 for these.
	for number, want := range map[string]float64{
		"9007199254740992": 1 << 53, "700000000000000100": 7.000000000000001e17, "1000000000000000000000": 1e21,
		"1.7976931348623157e308": 1.7976931348623157e308, "19.989999999999998": 19.99, "1e-400": 0,
	} {
		assert.Equal(t, []any{want, 2.0}, decode(number))
	}
}
