package main

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestDeletedAccountEndsItsSubscriptionAndItsWorkBeforeTheErasure(t *testing.T) {
	test := sqlitetest.New(t)
	s := open(t, test.Open(), bank(t.TempDir()))
	isProviderDown, isSubscribed := true, true
	s.unsubscribe = func(context.Context, string) error {
		if isProviderDown {
			return errors.New("the provider is down")
		}
		isSubscribed = false
		return nil
	}
	recordsOf := func(customer string) ops.DataSubjectRecords {
		preview, err := ops.EraseDataSubject(t.Context(), s.db, ops.Decision{DryRun: true}, customer, nil)
		require.NoError(t, err)
		return preview.Erased
	}
	workAnHourLater := func() {
		test.Advance(time.Hour)
		countersigntest.Work(t, s.service.Worker)
	}
	s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "order", 2))
	ofBob := orderBooks(t.Context(), "", "order", 1)
	ofBob.Header.Set("X-Forwarded-User", "bob")
	s.mustAnswer(t, http.StatusCreated, ofBob)
	for _, click := range []string{"first", "second"} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodDelete, "/account", nil)
		r.Header.Set("Idempotency-Key", click)
		r.Header.Set("X-Forwarded-User", "ann")
		s.mustAnswer(t, http.StatusAccepted, r)
	}
	s.mustAnswer(t, http.StatusConflict, orderBooks(t.Context(), "", "late", 1))

	workAnHourLater()
	assert.NotZero(t, recordsOf("ann").Answers, "nothing is erased while the subscription goes on")
	isProviderDown = false
	workAnHourLater()
	assert.False(t, isSubscribed)
	s.checkSold(t, 3)
	require.Equal(t, 2, recordsOf("ann").UnsentMessages, "the erasure waits for them")

	countersigntest.Settle(t, s.service)
	require.Zero(t, recordsOf("ann").UnsentMessages+recordsOf("bob").UnsentMessages)
	before := recordsOf("bob")
	workAnHourLater()
	assert.Equal(t, ops.DataSubjectRecords{Jobs: 1}, recordsOf("ann"), "only the finished job that has erased the rest")
	assert.Equal(t, before, recordsOf("bob"))
	var customers string
	require.NoError(t, s.db.DB().QueryRowContext(t.Context(), "SELECT group_concat(customer) FROM orders").Scan(&customers))
	assert.Equal(t, "bob", customers)
}

func TestDeletionWaitsADayAtMostForOtherJobs(t *testing.T) {
	test := sqlitetest.New(t)
	s := open(t, test.Open(), bank(t.TempDir()))
	s.unsubscribe = func(context.Context, string) error { return nil }
	remind := occurrence.Define[string]("remind", occurrence.JobOptions{})
	_, err := remind.Record(t.Context(), s.db, "ann", &occurrence.RecordOptions{ID: "1", DataSubject: "ann", Delay: 90 * 24 * time.Hour})
	require.NoError(t, err)
	_, err = deleteAccountJob.Record(t.Context(), s.db, "ann", &occurrence.RecordOptions{DataSubject: "ann"})
	require.NoError(t, err)
	require.Len(t, countersigntest.Work(t, s.service.Worker).Postponed, 1)
	test.Advance(24 * time.Hour)
	require.Len(t, countersigntest.Work(t, s.service.Worker).Done, 1)
	reminder, err := s.db.ReadOccurrence(t.Context(), occurrence.ReadOccurrence{ID: occurrence.ID(countersign.DefaultScope(), remind.Trigger(), "1")})
	require.NoError(t, err)
	assert.Equal(t, occurrence.Cancelled, reminder.State)
}
