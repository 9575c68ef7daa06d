package repo_test

import (
	"bytes"
	"encoding/gob"
	"reflect"
	"testing"
	"time"

	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/facade"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/retention"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Programs send these values to other processes.
func TestValuesWithFlagsSurviveGob(t *testing.T) {
	lease := occurrence.Lease{Epoch: 3}
	rate := occurrence.RateLimit{Count: 5, Period: time.Second, Burst: 2}
	limits := []*occurrence.Limit{occurrence.NewLimit("provider", occurrence.LimitOptions{Concurrency: 4, RateLimit: rate, PerKey: true})}
	for _, sent := range []any{
		lease,
		facade.RemoteLease(lease),
		occurrence.Claimed{Trigger: "mail", Lease: lease},
		facade.RemoteClaim(occurrence.ClaimOccurrences{Max: 2}),
		occurrence.ReleaseOccurrence{Lease: lease},
		occurrence.ReadOccurrence{ID: "1"},
		receipt.Step{Number: 4},
		retention.Policy{Jobs: time.Hour},
		occurrence.ConfigureTrigger{Trigger: "mail", LiveLeases: 2},
		occurrence.ConfigureTrigger{Trigger: "mail", Change: &port.LimitsChange{IsReset: true}},
		occurrence.JobOptions{Attempts: 3},
		occurrence.JobOptions{Limits: limits},
		flow.Options{Attempts: 3, Limits: limits},
	} {
		var wire bytes.Buffer
		require.NoError(t, gob.NewEncoder(&wire).Encode(sent), "%T", sent)
		received := reflect.New(reflect.TypeOf(sent))
		require.NoError(t, gob.NewDecoder(&wire).DecodeValue(received), "%T", sent)
		assert.Equal(t, sent, received.Elem().Interface())
	}
}
