//go:build unix

package function_test

import (
	"crypto/rand"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/aws/aws-lambda-go/events"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// books count the requests that the other systems get, by path.
type books struct {
	mu     sync.Mutex
	counts map[string]int
}

func (b *books) ServeHTTP(_ http.ResponseWriter, r *http.Request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.counts[r.URL.Path]++
}

// check demands that each of the orders has had each effect once, and no other order any.
func (b *books) check(t *testing.T, orders ...string) {
	t.Helper()
	want := map[string]int{}
	for _, order := range orders {
		maps.Copy(want, map[string]int{"/invoice/" + order: 1, "/ship/" + order: 1, "/topic/" + order: 1})
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	assert.Equal(t, want, b.counts)
}

// push delivers orders as a relay has published them, each with a new id of SQS. It returns those that have failed.
func (e *environment) push(queue string, receiveCount int, orders ...string) (failed []string) {
	var batch events.SQSEvent
	byID := map[string]string{}
	for _, order := range orders {
		id := rand.Text()
		byID[id] = order
		batch.Records = append(batch.Records, events.SQSMessage{
			MessageId: id, Body: order, EventSourceARN: "arn:aws:sqs:test:0:" + queue,
			Attributes: map[string]string{
				"SentTimestamp":           strconv.FormatInt(time.Now().UnixMilli(), 10),
				"ApproximateReceiveCount": strconv.Itoa(receiveCount),
			},
			MessageAttributes: map[string]events.SQSMessageAttribute{"Countersign-Id": {DataType: "String", StringValue: &order}},
		})
	}
	var response events.SQSEventResponse
	require.NoError(e.t, json.Unmarshal(e.invoke(batch), &response))
	for _, failure := range response.BatchItemFailures {
		failed = append(failed, byID[failure.ItemIdentifier])
	}
	return failed
}

// checkNothingIsHeld looks for leases, and on Postgres for sessions of the functions that listen.
func checkNothingIsHeld(t *testing.T, db processes.Database, application string) {
	t.Helper()
	kinds, err := db.ReadQueue(t.Context(), countersign.DefaultScope())
	require.NoError(t, err)
	for _, kind := range kinds {
		assert.Zero(t, kind.Counts[occurrence.InProgress], kind.Trigger)
	}
	if db, ok := db.(*postgres.Store); ok {
		const query = "SELECT count(*), count(*) FILTER (WHERE query LIKE 'LISTEN%') FROM pg_stat_activity WHERE application_name = $1"
		var sessions, listening int
		require.NoError(t, db.Pool().QueryRow(t.Context(), query, application).Scan(&sessions, &listening))
		assert.Positive(t, sessions)
		assert.Zero(t, listening)
	}
}

func TestFrozenFunctionsHaveEachEffectOnce(t *testing.T) {
	processes.OnEachServer(t, func(t *testing.T, db processes.Database, at processes.Place) {
		t.Run("shop", func(t *testing.T) { // its processes are gone before the database is dropped
			outside := &books{counts: map[string]int{}}
			server := httptest.NewServer(outside)
			t.Cleanup(server.Close)
			application := rand.Text()
			variables := []string{booksVariable + "=" + server.URL, "PGAPPNAME=" + application}
			consumer := startEnvironment(t, "TestQueueFunction", at, variables...)
			first := startEnvironment(t, "TestScheduledFunction", at, variables...)
			second := startEnvironment(t, "TestScheduledFunction", at, variables...)

			assert.Equal(t, []string{"flaky"}, consumer.push("orders", 1, "a", "flaky", "b"))
			first.invoke(nil)
			outside.check(t, "a", "b")
			checkNothingIsHeld(t, db, application)

			assert.Equal(t, []string{"flaky", "d"}, consumer.push("orders.fifo", 1, "a", "c", "flaky", "d"))
			second.invoke(nil) // the first instance is frozen, and must not be in the way
			outside.check(t, "a", "b", "c")

			assert.Empty(t, consumer.push("orders.fifo", 2, "flaky", "d"))
			first.begin(nil)
			second.begin(nil)
			first.finish()
			second.finish()
			first.invoke(nil) // either can have left a job that the other had locked
			outside.check(t, "a", "b", "c", "flaky", "d")
			checkNothingIsHeld(t, db, application)

			began := time.Now()
			second.invoke(nil)
			t.Logf("an invocation with nothing to do has taken %v", time.Since(began))
		})
	})
}
