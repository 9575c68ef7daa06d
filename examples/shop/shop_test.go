package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// bank returns a payment provider that charges once for each key: it has a file for each charge. Nobody can pay for three books.
func bank(folder string) chargeFunc {
	return func(_ context.Context, key string, o Order) (bool, error) {
		if o.Quantity == 3 {
			return false, nil
		}
		return true, os.WriteFile(filepath.Join(folder, o.ID+" "+key), nil, 0o600)
	}
}

func open(t *testing.T, db *sqlite.Store, charge chargeFunc) *shop {
	s, err := newShop(t.Context(), db, charge, logUnsubscribe, app.Options{Publisher: relay.PublisherFunc(logMessage)})
	require.NoError(t, err)
	return s
}

// orderBooks returns a request.
func orderBooks(ctx context.Context, url, key string, quantity int) *http.Request {
	r, _ := http.NewRequestWithContext(ctx, http.MethodPost, url+"/orders", strings.NewReader(fmt.Sprintf(`{"item":"book","quantity":%d}`, quantity)))
	r.Header.Set("Idempotency-Key", key)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("X-Forwarded-User", "ann")
	return r
}

func (s *shop) answer(r *http.Request) (status int, body string) {
	w := httptest.NewRecorder()
	s.routes.ServeHTTP(w, r)
	return w.Code, w.Body.String()
}

// mustAnswer returns the body of a response that has this status.
func (s *shop) mustAnswer(t *testing.T, want int, r *http.Request) string {
	t.Helper()
	status, body := s.answer(r)
	require.Equal(t, want, status, body)
	return body
}

// checkSold compares the paid orders and the stock with the number of books that were sold.
func (s *shop) checkSold(t *testing.T, books int) {
	var sold, left int
	require.NoError(t, s.db.DB().QueryRowContext(t.Context(), "SELECT sum(quantity) FROM orders WHERE status = 'paid'").Scan(&sold))
	assert.Equal(t, books, sold)
	require.NoError(t, s.db.DB().QueryRowContext(t.Context(), "SELECT quantity FROM stock").Scan(&left))
	assert.Equal(t, 1000-books, left)
}

func TestOrders(t *testing.T) {
	s := open(t, sqlitetest.New(t).Open(), bank(t.TempDir()))
	for quantity, want := range map[int]int{2: http.StatusCreated, 3: http.StatusCreated, 1001: http.StatusConflict, 0: http.StatusBadRequest} {
		status, body := s.answer(orderBooks(t.Context(), "", strconv.Itoa(quantity), quantity))
		assert.Equal(t, want, status, body)
	}
	assert.Len(t, countersigntest.Work(t, s.service.Worker).Done, 2)
	s.checkSold(t, 2) // the three books that were not paid are back in stock
}

func TestChangesAreAnnouncedOnce(t *testing.T) {
	s := open(t, sqlitetest.New(t).Open(), bank(t.TempDir()))
	for range 2 {
		s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
	}
	placed := countersigntest.Outbox[Order](t, s.db, "orders.placed", 1)
	countersigntest.Outbox[Order](t, s.db, "orders.paid", 0)

	countersigntest.Work(t, s.service.Worker)
	paid := countersigntest.Outbox[Order](t, s.db, "orders.paid", 1)
	assert.Equal(t, placed[0].Key, paid[0].Key, "so they are published in order")
}

func TestOnlyItsCustomerSeesAnOrder(t *testing.T) {
	s := open(t, sqlitetest.New(t).Open(), bank(t.TempDir()))
	placed := s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
	var o Order
	require.NoError(t, json.Unmarshal([]byte(placed), &o))

	show := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/orders/"+o.ID, nil)
	show.Header.Set("X-Forwarded-User", "ann")
	assert.JSONEq(t, placed, s.mustAnswer(t, http.StatusOK, show))
	show.Header.Set("X-Forwarded-User", "bob")
	s.mustAnswer(t, http.StatusNotFound, show)
}

func TestRetryInAnotherOrder(t *testing.T) {
	s := open(t, sqlitetest.New(t).Open(), bank(t.TempDir()))
	first := s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
	retry := orderBooks(t.Context(), "", "key", 2)
	retry.Body = io.NopCloser(strings.NewReader(`{"quantity":2,"item":"book"}`))
	again := s.mustAnswer(t, http.StatusCreated, retry)
	assert.Equal(t, first, again)
	assert.Len(t, countersigntest.Work(t, s.service.Worker).Done, 1)
	s.checkSold(t, 2)
}

func TestFailedCommits(t *testing.T) {
	for _, fault := range []countersigntest.Fault{countersigntest.Unavailable, countersigntest.LostReply, countersigntest.KilledBefore, countersigntest.KilledAfter} {
		test, charge := sqlitetest.New(t), bank(t.TempDir())
		s := open(t, test.Open(), charge)
		test.FailCommits(fault)
		for status := 0; status != http.StatusCreated; {
			if status, _ = s.answer(orderBooks(t.Context(), "", "key", 2)); status != http.StatusCreated {
				s = open(t, test.Open(), charge) // the customer tries again, and another process answers
			}
		}
		countersigntest.Jobs[Order](t, s.db, "charge", 1)

		test.FailCommits(countersigntest.NoFault, fault) // the first commit claims the job
		countersigntest.Work(t, s.service.Worker)
		test.Advance(time.Hour)
		s = open(t, test.Open(), charge)
		countersigntest.Work(t, s.service.Worker)
		s.checkSold(t, 2)
	}
}

func TestRetryAnHourLater(t *testing.T) {
	test := sqlitetest.New(t)
	var keys []string
	s := open(t, test.Open(), func(_ context.Context, key string, _ Order) (bool, error) {
		if keys = append(keys, key); len(keys) == 1 {
			return false, errors.New("the bank is closed")
		}
		return true, nil
	})
	first := s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
	assert.Equal(t, "the bank is closed", countersigntest.Work(t, s.service.Worker).Failed[0].LastError)

	test.Advance(time.Hour)
	again := s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
	assert.Equal(t, first, again)
	assert.Len(t, countersigntest.Work(t, s.service.Worker).Done, 1)
	assert.Equal(t, keys[0], keys[1], "the bank recognises the second attempt")
	s.checkSold(t, 2)
}

// A second order with the key would get the id of the first one, and would never be charged.
func TestKeyOfAnOldOrderIsRefused(t *testing.T) {
	test := sqlitetest.New(t)
	s := open(t, test.Open(), bank(t.TempDir()))
	s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
	countersigntest.Work(t, s.service.Worker)
	orderAfterRetention := func(quantity int) {
		test.Advance(2 * time.Hour)
		_, err := retention.PruneAll(t.Context(), s.db, retention.Policy{Answers: time.Hour, Jobs: time.Hour}, nil)
		require.NoError(t, err)
		refusal := s.mustAnswer(t, http.StatusConflict, orderBooks(t.Context(), "", "key", quantity))
		assert.Contains(t, refusal, "an earlier order")
		s.checkSold(t, 2)
	}
	orderAfterRetention(2)
	orderAfterRetention(1)

	_, err := ops.EraseDataSubject(t.Context(), s.db, ops.Decision{Operator: "bob", Reason: "asked"}, "ann", nil)
	require.NoError(t, err)
	orderAfterRetention(1)
}

func TestRequestAfterARestoreIsChargedOnce(t *testing.T) {
	folder := t.TempDir()
	original := sqlitetest.New(t).Open()
	countersigntest.Work(t, open(t, original, bank(folder)).service.Worker) // gives the store its id
	backup := filepath.Join(t.TempDir(), "backup.db")
	_, err := original.DB().ExecContext(t.Context(), "VACUUM INTO ?", backup)
	require.NoError(t, err)
	restored, err := sqlite.Open(t.Context(), backup, nil)
	require.NoError(t, err)
	defer restored.Close()

	for _, db := range []*sqlite.Store{original, restored} {
		s := open(t, db, bank(folder))
		s.mustAnswer(t, http.StatusCreated, orderBooks(t.Context(), "", "key", 2))
		require.Len(t, countersigntest.Work(t, s.service.Worker).Done, 1)
	}
	charges, err := os.ReadDir(folder)
	require.NoError(t, err)
	assert.Len(t, charges, 1)
}
