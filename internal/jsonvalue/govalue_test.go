package jsonvalue

import (
	"math/big"
	"net/netip"
	"reflect"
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
