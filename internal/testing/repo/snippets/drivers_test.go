package snippets_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDriversBackendEmbedsTheEngine(t *testing.T) {
	type Options struct {
		BusyTimeout time.Duration // replace 0 with your default
		Telemetry   countersign.Telemetry
		Keys        countersign.KeyStore // encrypts personal data
		Clock       countersign.Clock    // for tests: what your driver's Now returns
		Faults      driver.Faults        // for tests
	}

	type Store struct{ engine.Store }

	o := Options{BusyTimeout: time.Minute}
	database := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: o.Clock})
	db := engine.DriverOf(database.Store)

	options := engine.Options{BusyTimeout: o.BusyTimeout, Telemetry: o.Telemetry, Keys: o.Keys}
	backend := &Store{engine.New(o.Faults.Wrap(db), options)}

	_, err := backend.CreateOwner(t.Context(), durable.CreateOwner{Owner: "order-42", Mode: durable.Snapshot})
	require.NoError(t, err)
	image, err := database.LoadOwner(t.Context(), durable.LoadOwner{Owner: "order-42"})
	require.NoError(t, err)
	assert.Equal(t, durable.Snapshot, image.Mode)
}
