package mongo_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/require"
)

func TestWritersOfABusyOwnerDoNotStarveItsReaders(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	backendtest.BusyOwners(t, func(t *testing.T) (writer, reader backendtest.Server[*mongo.Tx]) {
		o := &mongo.Options{Database: serverDatabases(t).take(t), BusyTimeout: patience}
		open := func() *mongo.Store {
			s, err := mongo.Open(t.Context(), server(t), o)
			require.NoError(t, err)
			t.Cleanup(func() { _ = s.Close() })
			return s
		}
		return open(), open()
	})
}
