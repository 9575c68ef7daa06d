package observe_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/neglect"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An erasingStore has an unfinished erasure, as MongoDB can.
type erasingStore struct {
	store.Wrapper
	since time.Time
}

func (s erasingStore) ListErasures(context.Context) ([]retention.Erasure, error) {
	return []retention.Erasure{{Owner: "ann", Since: s.since}}, nil
}

func TestEachLimitCoversItsKinds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := erasingStore{store.Wrap(database.Open()), database.Now()}
		_, err := neglect.Fill(t.Context(), db, database.Now(), database.Advance)
		require.NoError(t, err)
		m := observe.New(db, observe.Options{})
		const long = 2 * neglect.Duration
		for limits, want := range map[observe.Limits]string{
			{}:                     "",
			{Age: long}:            "",
			{JobAge: time.Hour}:    "job tick",
			{EffectAge: time.Hour}: "effect",
			{Age: time.Hour}:       "job tick effect event message erasure",
			{JobAge: time.Hour, EffectAge: time.Hour}:          "job tick effect event message erasure",
			{JobAge: time.Hour, EffectAge: long}:               "job tick",
			{JobAge: time.Hour, EffectAge: time.Hour, Age: -1}: "job tick effect",
			{JobAge: -1, EffectAge: long, Age: time.Hour}:      "event message erasure",
			{Stuck: true}: "need was",
		} {
			code, body := get(t, m.Handler(limits))
			var h struct{ Problems []string }
			require.NoError(t, json.Unmarshal([]byte(body), &h))
			var got []string
			for _, problem := range h.Problems {
				got = append(got, strings.Fields(problem)[2])
			}
			assert.Equal(t, want, strings.Join(got, " "), "%+v", limits)
			assert.Equal(t, want == "", code == http.StatusOK, "%+v", limits)
			assert.NotContains(t, body, "ann")
		}
	})
}

func TestRefusedOrExhaustedMessageIsUnhealthyForAnHour(t *testing.T) {
	for _, why := range []ack.Refusal{ack.Conflict, ack.RetentionGap, ack.Malformed, ack.Exhausted} {
		for _, old := range []int{0, 5_000} {
			synctest.Test(t, func(t *testing.T) {
				database := countersigntest.Memory(t)
				db := database.Open()
				refuse := func(key string, why ack.Refusal) {
					_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: key, Delivery: "d", Malformed: "of ann", Refusal: why})
					require.NoError(t, err)
				}
				expect := func(want int) string {
					code, body := get(t, observe.New(database.Open(), observe.Options{}).Handler(observe.Limits{Stuck: true}))
					assert.Equal(t, want, code, "%s after %d old refusals: %s", why, old, body)
					return body
				}
				for n := range old {
					refuse(fmt.Sprint("orders:", n), why)
				}
				database.Advance(time.Hour)
				incident.GiveUp(t, db, "pay:declined", incident.Declined)
				expect(http.StatusOK)

				refuse("orders:ann", why)
				database.Advance(59 * time.Minute)
				body := expect(http.StatusServiceUnavailable)
				assert.Regexp(t, "the consumer orders: .*"+string(why), body)
				assert.NotContains(t, body, "ann")
				database.Advance(time.Minute)
				expect(http.StatusOK)
			})
		}
	}
}

// The operator may choose not to reopen it, so it must not keep the store unhealthy until it is pruned.
func TestMessageThatCanBeReopenedIsUnhealthyForAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		database := countersigntest.Memory(t)
		db := database.Open()
		incident.GiveUp(t, db, "pay:1", incident.Exhausted)
		for _, want := range []int{http.StatusServiceUnavailable, http.StatusOK} {
			code, body := get(t, observe.New(db, observe.Options{}).Handler(observe.Limits{Stuck: true}))
			assert.Equal(t, want, code, body)
			database.Advance(time.Hour)
		}
	})
}

func TestOnlyHeldFlowsAreUnhealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := incident.NewReturns(t, "").DB
		m := observe.New(db, observe.Options{})
		code, body := get(t, m.Handler(observe.Limits{Age: time.Nanosecond}))
		assert.Equal(t, http.StatusOK, code, body)
		assert.Contains(t, body, `"waiting":2,"oldest_seconds":0,"quarantined":0,"held":1`)
		code, body = get(t, m.Handler(observe.Limits{Stuck: true}))
		assert.Equal(t, http.StatusServiceUnavailable, code)
		assert.Contains(t, body, "records that need an operator: 1")
		assert.NotContains(t, body, incident.Secret)
	})
}
