package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The rules are pure functions, so their test needs no database: given these events, when this command comes, then that is decided.
func TestRulesOfAnOrder(t *testing.T) {
	decide := func(command Command, given ...Event) (durable.Decision[Event], error) {
		order := orderMachine.Initial()
		for _, event := range given {
			order = orderMachine.Apply(order, event)
		}
		return orderMachine.Decide(order, Request{Command: command})
	}
	book := ItemAdded{Item: "book", Cents: 1999}

	d, err := decide(Pay{}, book, Placed{Customer: "ann"})
	require.NoError(t, err)
	assert.Equal(t, []Event{Paid{Items: map[string]int{"book": 1999}}}, d.Events)

	d, err = decide(Cancel{}, book, Cancelled{})
	require.NoError(t, err)
	assert.Zero(t, d)

	_, err = decide(Pay{}, book, Cancelled{})
	assert.EqualError(t, err, "the order is cancelled")
}

// A shop is the running service, as its clients see it.
type shop struct {
	t   *testing.T
	db  *sqlite.Store
	api http.Handler
}

func startShop(t *testing.T) shop {
	db := sqlitetest.New(t).Open()
	service, err := newService(t.Context(), db)
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error)
	go func() { ended <- service.Run(ctx) }()
	t.Cleanup(func() {
		stop()
		assert.NoError(t, <-ended)
	})
	return shop{t, db, newAPI(db)}
}

func (s shop) send(method, path, key, body string) *httptest.ResponseRecorder {
	return serve(s.t.Context(), s.api, method, path, key, body)
}

func serve(ctx context.Context, api http.Handler, method, path, key, body string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(ctx, method, path, strings.NewReader(body))
	r.Header.Set("Idempotency-Key", key)
	r.Header.Set("X-User", "ann")
	w := httptest.NewRecorder()
	api.ServeHTTP(w, r)
	return w
}

func (s shop) post(status int, path, key, body string) {
	s.t.Helper()
	w := s.send(http.MethodPost, path, key, body)
	require.Equal(s.t, status, w.Code, w.Body.String())
}

// times matches the times that are set, which differ in each run.
var times = regexp.MustCompile(`"At":"2[^"]*",`)

// await waits until a page has its content, because the outbox and the projection work in the background.
func (s shop) await(path, want string) {
	s.t.Helper()
	require.EventuallyWithT(s.t, func(t *assert.CollectT) {
		assert.JSONEq(t, want, times.ReplaceAllString(s.send(http.MethodGet, path, "", "").Body.String(), ""))
	}, time.Minute, 10*time.Millisecond)
}

func TestPaidOrderIsShownRewardedAndCountedOnce(t *testing.T) {
	s := startShop(t)
	assert.Equal(t, http.StatusNotFound, s.send(http.MethodGet, "/orders/42", "", "").Code)

	s.post(http.StatusNoContent, "/orders/42/add", "1", `{"Item":"book","Cents":1999}`)
	s.post(http.StatusNoContent, "/orders/42/add", "2", `{"Item":"pen","Cents":250}`)
	s.post(http.StatusNoContent, "/orders/42/remove", "3", `{"Item":"pen"}`)
	s.post(http.StatusNoContent, "/orders/42/remove", "4", `{"Item":"pen"}`) // it changes nothing
	s.post(http.StatusConflict, "/orders/42/pay", "5", "")
	s.post(http.StatusNoContent, "/orders/42/place", "6", `{"Customer":"ann"}`)
	assert.JSONEq(t, `{"order-42":"ann"}`, s.send(http.MethodGet, "/orders", "", "").Body.String(), "without a lag")
	s.post(http.StatusNoContent, "/orders/42/pay", "7", "")
	s.post(http.StatusNoContent, "/orders/42/pay", "7", "") // a retry
	s.post(http.StatusConflict, "/orders/42/pay", "8", "")  // a second payment

	s.await("/orders/42", `{"Status":"paid","Customer":"ann","Items":{"book":1999}}`)
	s.await("/orders/42/history", `[
		{"Position":1,"Type":"ItemAdded","Event":{"By":"ann","Item":"book","Cents":1999}},
		{"Position":2,"Type":"ItemAdded","Event":{"By":"ann","Item":"pen","Cents":250}},
		{"Position":3,"Type":"ItemRemoved","Event":{"By":"ann","Item":"pen"}},
		{"Position":4,"Type":"Placed","Event":{"By":"ann","Customer":"ann"}},
		{"Position":5,"Type":"Paid","Event":{"By":"ann","Items":{"book":1999}}}
	]`)
	s.await("/sales", `{"book":1999}`)
	s.await("/accounts/ann", `{"Points":19}`)

	s.post(http.StatusConflict, "/accounts/ann/spend", "9", `{"Points":20}`)
	s.post(http.StatusNoContent, "/accounts/ann/spend", "10", `{"Points":15}`)
	s.await("/accounts/ann", `{"Points":4}`)
}

func TestConsoleShowsEachCommitOnce(t *testing.T) {
	s := startShop(t)
	s.post(http.StatusNoContent, "/orders/42/add", "1", `{"Item":"book","Cents":1999}`)
	s.post(http.StatusNoContent, "/orders/42/place", "2", `{"Customer":"ann"}`)
	s.post(http.StatusNoContent, "/orders/42/pay", "3", "")
	admin, err := newAdmin(s.db, "secret")
	require.NoError(t, err)
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/console/?page=search&q=order-42", nil)
	r.SetBasicAuth("ann", "secret")
	w := httptest.NewRecorder()
	admin.ServeHTTP(w, r)
	for _, title := range []string{"item-added", "placed", "paid", "Requested"} {
		assert.Equal(t, 1, strings.Count(w.Body.String(), ">"+title+"<"), title)
	}
}

func TestImportedOrderTakesCommands(t *testing.T) {
	s := startShop(t)
	for range 2 {
		require.NoError(t, importOrders(t.Context(), s.db, "old-orders.json"))
	}
	s.await("/orders", `{"order-2":"eve"}`)
	s.await("/sales", `{"lamp":4500}`)

	s.post(http.StatusNoContent, "/orders/2/pay", "1", "")
	require.NoError(t, importOrders(t.Context(), s.db, "old-orders.json"), "the next start")
	s.await("/orders", `{}`)
	s.await("/sales", `{"lamp":4500,"pen":250}`)
}

func TestErasedOrderStaysErased(t *testing.T) {
	s := startShop(t)
	require.NoError(t, importOrders(t.Context(), s.db, "old-orders.json"))
	_, err := s.db.EraseOwner(t.Context(), durable.EndOwner{Owner: "order-2", Operator: "bob"})
	require.NoError(t, err)
	require.NoError(t, importOrders(t.Context(), s.db, "old-orders.json"))
	s.await("/orders", `{}`)
}

func TestClientsGetNoInternalTexts(t *testing.T) {
	s := startShop(t)
	s.post(http.StatusNoContent, "/orders/42/add", "1", `{"Item":"book","Cents":1999}`)
	assert.Contains(t, s.send(http.MethodPost, "/orders/42/pay", "2", "").Body.String(), `"detail":"the order is open"`)
	_, err := s.db.CloseOwner(t.Context(), durable.EndOwner{Owner: "order-42", Operator: "bob", Reason: "fraud"})
	require.NoError(t, err)
	assert.Contains(t, s.send(http.MethodPost, "/orders/42/pay", "3", "").Body.String(), `"detail":"no more changes are possible"`)
}

// Two databases stand for one before and after a restore.
func TestRepeatedRequestGivesItsEffectsTheSameIDs(t *testing.T) {
	machine := orderMachine
	machine.Decide = func(o Order, r Request) (durable.Decision[Event], error) {
		d, err := decideOnOrder(o, r)
		d.Effects = []durable.EffectRequest{{Kind: "reserve", Payload: r.Command}}
		return d, err
	}
	effectID := func(key string) string {
		s := shop{t: t, db: sqlitetest.New(t).Open()}
		routes := http.NewServeMux()
		routes.Handle("POST /{id}", handleCommand[AddItem](s.db, machine))
		s.api = routes
		s.post(http.StatusNoContent, "/42", key, `{"Item":"book","Cents":1999}`)
		return countersigntest.Effects[AddItem](t, s.db, "order-42", "reserve", 1)[0].ID
	}
	first := effectID("1")
	assert.Equal(t, first, effectID("1"))
	assert.NotEqual(t, first, effectID("2"))
}

// Each route has its own keys, and retention can delete a response before the owner's inbox record.
func TestKeyCanBeUsedAgainForAnotherCommand(t *testing.T) {
	test := sqlitetest.New(t)
	db := test.Open()
	s := shop{t, db, newAPI(db)}
	const book = `{"Item":"book","Cents":1999}`
	s.post(http.StatusNoContent, "/orders/42/add", "1", book)
	s.post(http.StatusNoContent, "/orders/42/remove", "1", book)
	test.Advance(2 * time.Hour)
	_, err := retention.PruneAll(t.Context(), db, retention.Policy{Answers: time.Hour}, nil)
	require.NoError(t, err)
	s.post(http.StatusNoContent, "/orders/42/add", "1", `{"Item":"pen","Cents":250}`)
	assert.Contains(t, s.send(http.MethodGet, "/orders/42", "", "").Body.String(), `"Items":{"pen":250}`)
}
