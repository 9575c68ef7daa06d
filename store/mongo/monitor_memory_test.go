package mongo

import (
	"runtime"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

func TestMonitorForgetsSessions(t *testing.T) {
	tier.Slow(t)
	m := newMonitor()
	events := &event.CommandMonitor{Started: m.noteStarted, Succeeded: m.noteSucceeded, Failed: m.noteFailed}
	client, err := mongo.Connect(options.Client().ApplyURI(serverenv.Mongo.Address(t)).SetMonitor(events))
	require.NoError(t, err)
	defer func() { assert.NoError(t, client.Disconnect(t.Context())) }()
	for range 3 { // the sessions have the same id
		session, err := client.StartSession()
		require.NoError(t, err)
		require.NoError(t, session.StartTransaction())
		found := client.Database("none").Collection("none").FindOne(mongo.NewSessionContext(t.Context(), session), doc("_id", 1))
		require.ErrorIs(t, found.Err(), mongo.ErrNoDocuments)
		_, hasSent := m.lastTransaction(session)
		assert.True(t, hasSent)
		session.EndSession(t.Context())
	}
	assert.Eventually(t, func() bool {
		runtime.GC()
		m.mu.Lock()
		defer m.mu.Unlock()
		return len(m.sessions)+len(m.byID)+len(m.byRequest) == 0
	}, time.Minute, 10*time.Millisecond)
}
