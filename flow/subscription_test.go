package flow_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestSubscriptionRenewsInShortMonths(t *testing.T) {
	test := countersigntest.Memory(t)
	test.Set(time.Date(2030, time.August, 30, 0, 0, 0, 0, time.UTC))
	db := test.Open()
	worker := newQuietWorker(db)
	paid := Provider{}
	handleSubscriptions(worker, Billing{paid}.renew)
	first := State{Plan: "basic", Renews: test.Now().Add(day)}
	_, err := Subscription.Start(t.Context(), db, first, &occurrence.RecordOptions{ID: "ann"})
	require.NoError(t, err)

	test.RunFlowsFor(worker, 190*day)
	assert.Equal(t, Provider{
		"ann/2030-08-31": true, "ann/2030-09-30": true, "ann/2030-10-31": true, "ann/2030-11-30": true,
		"ann/2030-12-31": true, "ann/2031-01-31": true, "ann/2031-02-28": true,
	}, paid)
}
