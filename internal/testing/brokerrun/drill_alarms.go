package brokerrun

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// alerts is an answer of Service.Alerts.
type alerts struct {
	Problems []string
	ReadAt   time.Time `json:"read_at"`
	Total    struct{ Stuck int }
	Effects  struct{ Parked int }
	Messages struct {
		DeadLetters int `json:"dead_letters"`
	}

	isRed bool
}

// awaitAlerts waits until the web process gives an answer that is fresh, and that isExpected accepts.
func (r *run) awaitAlerts(t *testing.T, isExpected func(alerts) bool) alerts {
	t.Helper()
	began := time.Now()
	var latest alerts
	r.awaitSuccess(t, func(ctx context.Context) error {
		status, answer, err := r.askWeb(ctx, http.MethodGet, "/alerts", nil)
		if err != nil {
			return err
		}
		latest = alerts{isRed: status == http.StatusServiceUnavailable}
		if err := json.Unmarshal(answer, &latest); err != nil {
			return err
		}
		if latest.ReadAt.Before(began) || !isExpected(latest) {
			return fmt.Errorf("the alerts answer %d: %s", status, answer)
		}
		return nil
	})
	return latest
}

// awaitEarlyAlarm waits until the alerts with the limit [alarmAge] answer with a status.
func (r *run) awaitEarlyAlarm(t *testing.T, want int) {
	t.Helper()
	r.awaitSuccess(t, func(ctx context.Context) error {
		status, answer, err := r.askWeb(ctx, http.MethodGet, "/alerts/early", nil)
		if err == nil && status != want {
			return fmt.Errorf("the early alerts answer %d instead of %d: %s", status, want, answer)
		}
		return err
	})
}

// checkNoAlarm requires that the faults have left nothing for an operator.
func (r *run) checkNoAlarm(t *testing.T) {
	r.alerts = r.awaitAlerts(t, func(a alerts) bool { return !a.isRed })
	r.awaitEarlyAlarm(t, http.StatusOK)
	if r.destinations.DeadLetters != nil {
		r.awaitDeadLetters(t, 0)
	}
}

// failIntoBroker is the first cause of an alarm, so the alerts must turn red although the store has no dead letter.
func (r *run) failIntoBroker(t *testing.T) {
	r.sendFailing(t, "fails-in-shipping", order{FailsIn: Shipping})
	r.awaitDeadLetters(t, 1)
	r.alerts = r.awaitAlerts(t, func(a alerts) bool { return a.isRed && a.Messages.DeadLetters == 0 })
}

func (r *run) failIntoStore(t *testing.T) {
	r.sendFailing(t, "fails-in-billing", order{FailsIn: Billing})
	r.awaitStoredLetter(t)
}

// sendFailing sends a message that always fails in one consumer, and waits until the next one of its key is handled.
func (r *run) sendFailing(t *testing.T, key string, failing order) {
	t.Helper()
	pair := []message{{key: key, order: failing}, {key: key, order: order{Number: 1}}}
	require.NoError(t, r.send(t.Context(), pair...))
	r.books.add(pair...)
	r.awaitHandled(t, pair)
}

// awaitStoredLetter waits until the alerts ask an operator to look at one more dead letter.
func (r *run) awaitStoredLetter(t *testing.T) {
	t.Helper()
	before := r.alerts
	r.alerts = r.awaitAlerts(t, func(a alerts) bool {
		return a.isRed && a.Messages.DeadLetters == before.Messages.DeadLetters+1 && a.Total.Stuck == before.Total.Stuck+1
	})
}

// sendTooLarge requires that the relay parks a message over the broker's limit of 1 MB, and that other keys go on. The
// books don't get the message, because no consumer may see it.
func (r *run) sendTooLarge(t *testing.T) {
	before := r.alerts
	r.duringTraffic(t, func() {
		require.NoError(t, r.send(t.Context(), message{key: "too-large", order: order{Padding: randomBytes(1 << 20)}}))
	})
	r.alerts = r.awaitAlerts(t, func(a alerts) bool {
		return a.isRed && a.Effects.Parked == 1 && a.Total.Stuck == before.Total.Stuck+1
	})
}

func (r *run) awaitDeadLetters(t *testing.T, want int) {
	t.Helper()
	r.awaitSuccess(t, func(ctx context.Context) error {
		count, err := r.destinations.DeadLetters(ctx)
		if err == nil && count != want {
			return fmt.Errorf("the broker has %d dead letters instead of %d", count, want)
		}
		return err
	})
}

// randomBytes returns bytes that a client can't compress.
func randomBytes(count int) []byte {
	random := make([]byte, count)
	_, _ = rand.Read(random) // it never fails
	return random
}
