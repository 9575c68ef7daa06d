package relay_test

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strconv"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// judge says what a relay does after an error of a publisher.
func judge(err error) string {
	rejected := reflect.TypeOf(relay.Rejected(assert.AnError))
	switch {
	case errors.As(err, reflect.New(rejected).Interface()):
		return "rejected"
	case runner.IsNever(err):
		return "parked"
	case err != nil:
		return "pending"
	}
	return "applied"
}

// The effect's id is the status that the receiver answers.
func TestHTTPPublisher(t *testing.T) {
	var keys []string
	receiver := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		assert.NoError(t, err)
		keys = append(keys, r.Header.Get("Idempotency-Key"))
		assert.Equal(t, "Bearer x", r.Header.Get("Authorization"))
		assert.Equal(t, "order-%C3%BC", r.Header.Get(relay.HeaderOwner))
		status, err := strconv.Atoi(string(body))
		assert.NoError(t, err)
		http.Error(w, "because", status)
	}))
	defer receiver.Close()
	publisher := &relay.HTTPPublisher{URL: receiver.URL, Header: http.Header{"Authorization": {"Bearer x"}}}
	for status, want := range map[string]string{"204": "applied", "422": "parked", "400": "parked", "410": "parked", "404": "pending", "401": "pending", "503": "pending", "429": "pending", "409": "pending"} {
		db := memory.New()
		commit(t, db, "order-ü", 0, durable.Intent{ID: status})
		keys = nil
		claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		p := claimed[0].Publications[0]
		got := judge(publisher.Publish(t.Context(), p))
		assert.Equal(t, want, got, status)
		assert.Equal(t, []string{p.ID}, keys)
	}
}
