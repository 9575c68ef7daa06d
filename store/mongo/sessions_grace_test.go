package mongo

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// Unused sessions send no command, so they can begin and end on the clock of a bubble.
func TestSessionThatMayBeKilledEndsAfterKillGrace(t *testing.T) {
	client, err := mongo.Connect(options.Client().ApplyURI(serverenv.Mongo.Address(t)))
	require.NoError(t, err)
	defer func() { assert.NoError(t, client.Disconnect(context.Background())) }()
	synctest.Test(t, func(t *testing.T) {
		countAfter := func(d time.Duration) int {
			time.Sleep(d)
			synctest.Wait()
			return client.NumberSessionsInProgress()
		}
		h := newHeartbeat(&Store{client: client, monitor: newMonitor()}, nil)
		defer h.cancel()
		h.addSessions(2)
		h.expectKill()
		h.addSessions(3)
		h.releaseSessions(h.unused)

		assert.Equal(t, 2, countAfter(0), "only the sessions that were listed during the silence wait")
		assert.Equal(t, 2, countAfter(10*beatTimeout), "a kill can arrive long after its sender has given up")
		assert.Zero(t, countAfter(killGrace), "the driver gets the sessions back")
	})
}
