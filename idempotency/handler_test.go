package idempotency_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/iotest"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/sqlitetemplate"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const replayed = "Idempotent-Replayed"

var quiet = routers.Quiet

// quietWith returns quiet with a change.
func quietWith(change func(*idempotency.Options)) idempotency.Options {
	o := quiet
	change(&o)
	return o
}

// route serves handle as POST /orders.
func route[T once.Tx](db once.Database[T], handle func(http.ResponseWriter, *http.Request, T) error, o idempotency.Options) http.Handler {
	mux := http.NewServeMux()
	mux.Handle("POST /orders", idempotency.Handler(db, handle, o))
	return mux
}

func newRequest(key, target, body string) *http.Request {
	r := httptest.NewRequest(http.MethodPost, target, strings.NewReader(body))
	if key != "" {
		r.Header.Set("Idempotency-Key", key)
	}
	return r
}

func serve(h http.Handler, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

func post(h http.Handler, key, body string) *httptest.ResponseRecorder {
	return serve(h, newRequest(key, "/orders", body))
}

// assertProblem checks a problem and returns its detail.
func assertProblem(t *testing.T, w *httptest.ResponseRecorder, status int, name string) string {
	t.Helper()
	var p struct {
		Type, Title, Detail string
		Status              int
	}
	assert.Equal(t, status, w.Code)
	assert.Equal(t, "application/problem+json", w.Header().Get("Content-Type"))
	require.NoError(t, json.Unmarshal(w.Body.Bytes(), &p), w.Body)
	assert.Equal(t, "https://pkg.go.dev/github.com/countersign/countersign/idempotency#"+name, p.Type)
	assert.Equal(t, status, p.Status)
	assert.NotEmpty(t, p.Title)
	assert.Equal(t, name == "key-in-use" || name == "unavailable", w.Header().Get("Retry-After") != "")
	return p.Detail
}

// count answers with the number of its runs.
func count(runs *int) func(http.ResponseWriter, *http.Request, *memory.Tx) error {
	return func(w http.ResponseWriter, _ *http.Request, _ *memory.Tx) error {
		*runs++
		_, err := fmt.Fprint(w, *runs)
		return err
	}
}

func TestFirstResponseIsReplayed(t *testing.T) {
	inner := route(memory.New(), func(w http.ResponseWriter, r *http.Request, _ *memory.Tx) error {
		body, err := io.ReadAll(r.Body)
		w.Header().Set("Location", "/orders/1")
		w.Header().Set("Date", "today")
		w.Header().Set("Connection", "close")
		w.Header().Set("Vary", "Accept")
		http.SetCookie(w, &http.Cookie{Name: "session", Value: "secret"})
		w.WriteHeader(http.StatusEarlyHints)
		w.WriteHeader(http.StatusCreated)
		w.WriteHeader(http.StatusAccepted)
		w.Header().Set("Late", "1")
		_, _ = w.Write(body)
		_, _ = w.Write([]byte{0xff, 0})
		require.ErrorIs(t, http.NewResponseController(w).Flush(), http.ErrNotSupported)
		return err
	}, quiet)
	h := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Vary", "Origin")
		w.Header().Set("Request-Id", r.Header.Get("Request-Id"))
		inner.ServeHTTP(w, r)
	})
	for i := range 3 {
		r := newRequest(`"key"`, "/orders", "body")
		r.Header.Set("Request-Id", fmt.Sprint(i))
		w := serve(h, r)
		assert.Equal(t, http.StatusCreated, w.Code)
		assert.Equal(t, "body\xff\x00", w.Body.String())
		assert.Equal(t, "/orders/1", w.Header().Get("Location"))
		assert.Equal(t, []string{"Origin", "Accept"}, w.Header()["Vary"])
		assert.Equal(t, fmt.Sprint(i), w.Header().Get("Request-Id"))
		assert.Empty(t, w.Header().Get("Late"))
		assert.Equal(t, i > 0, w.Header().Get(replayed) == "true")
		for _, name := range []string{"Set-Cookie", "Date", "Connection"} {
			assert.Equal(t, i == 0, w.Header().Get(name) != "", name)
		}
	}
}

func TestKeys(t *testing.T) {
	var runs int
	h := route(memory.New(), count(&runs), quietWith(func(o *idempotency.Options) { o.DocsURL = "https://example.com/retries" }))
	w := post(h, "", "")
	assertProblem(t, w, http.StatusBadRequest, "key-missing")
	assert.Equal(t, `<https://example.com/retries>; rel="describedby"; type="text/html"`, w.Header().Get("Link"))
	for _, key := range []string{
		" ", `""`, `"a`, `a"`, `a"b`, `"a"b"`, `"a\b"`, `"a", "b"`, "a,b", "a b", "é", `"é"`, "a\x00", "a\n",
		`"a";`, `"a" ;b`, `"a";B=1`, `"a";b=`, `"a";b=1, "c"`, `"a";b="`, `"a";b=1.2345`, strings.Repeat("k", 256),
	} {
		assertProblem(t, post(h, key, ""), http.StatusBadRequest, "key-malformed")
	}
	two := newRequest("a", "/orders", "")
	two.Header.Add("Idempotency-Key", "a")
	assertProblem(t, serve(h, two), http.StatusBadRequest, "key-malformed")
	assert.Zero(t, runs)

	for i, same := range [][]string{
		{"a", `"a"`, `"a";b=1`, `"a"; b;c=?0;d="x, \"y\"";e=-1.5;f=*t/1:2;g=:YQ==:;h=@1;i=%"%c3%a9";j=""`},
		{"a;b=1", `"a;b=1"`},
		{`a\b`, `"a\\b"`}, {`"\"a b, c\""`}, {strings.Repeat("k", 255)}, {"8e03978e-40d5-43e8-bc93-6894a57f9324"},
	} {
		for _, key := range same {
			assert.Equal(t, fmt.Sprint(i+1), post(h, key, "").Body.String(), key)
		}
	}
}

func TestOptionalKey(t *testing.T) {
	var runs int
	h := route(memory.New(), count(&runs), quietWith(func(o *idempotency.Options) { o.KeyOptional = true }))
	assert.Equal(t, "1", post(h, "", "").Body.String())
	assert.Equal(t, "2", post(h, "", "").Body.String())
	assertProblem(t, post(h, `"`, ""), http.StatusBadRequest, "key-malformed")
}

// Callers, methods and routes have keys of their own.
func TestScope(t *testing.T) {
	var runs int
	o := quiet
	o.Caller = func(r *http.Request) string { return r.Header.Get("Caller") }
	h := idempotency.Handler(memory.New(), count(&runs), o)
	mux := http.NewServeMux()
	mux.Handle("/orders", h)
	mux.Handle("/"+strings.Repeat("long/", 200), h)
	long := strings.Repeat("c", 1000)
	requests := []struct{ method, target, caller, key string }{
		{"POST", "/orders", "a", "k"},
		{"PATCH", "/orders", "a", "k"},
		{"POST", "/" + strings.Repeat("long/", 200), "a", "k"},
		{"POST", "/orders", "b", "k"},
		{"POST", "/orders", "a k", "k"},
		{"POST", "/orders", "a", `"k k"`},
		{"POST", "/orders", `a" k`, "k"},
		{"POST", "/orders", "a\x00\xff", "k"},
		{"POST", "/orders", long, "k"},
		{"POST", "/orders", long + "c", "k"},
	}
	for range 2 {
		for i, q := range requests {
			r := newRequest(q.key, q.target, "")
			r.Method = q.method
			r.Header.Set("Caller", q.caller)
			assert.Equal(t, fmt.Sprint(i+1), serve(mux, r).Body.String(), q)
		}
	}
	assertProblem(t, post(mux, "k", ""), http.StatusForbidden, "caller-unknown")

	// Without a ServeMux, each path has keys of its own.
	for i, path := range []string{"/a%00b", "/a"} {
		r := newRequest("k", path, "")
		r.Header.Set("Caller", "a")
		assert.Equal(t, fmt.Sprint(len(requests)+1+i), serve(h, r).Body.String())
	}
}

func TestKeyOfAnotherRequest(t *testing.T) {
	var runs int
	mux := http.NewServeMux()
	mux.Handle("POST /orders/{id}", idempotency.Handler(memory.New(), count(&runs), quiet))
	send := func(target, contentType, body string) *httptest.ResponseRecorder {
		r := newRequest("key", target, body)
		r.Header.Set("Content-Type", contentType)
		return serve(mux, r)
	}
	for range 2 {
		assert.Equal(t, "1", send("/orders/1?a=1", "text/plain", "body").Body.String())
		assertProblem(t, send("/orders/1?a=1", "text/plain", "other"), http.StatusUnprocessableEntity, "key-reused")
		assertProblem(t, send("/orders/1?a=1", "text/html", "body"), http.StatusUnprocessableEntity, "key-reused")
		assertProblem(t, send("/orders/1?a=2", "text/plain", "body"), http.StatusUnprocessableEntity, "key-reused")
		assertProblem(t, send("/orders/2?a=1", "text/plain", "body"), http.StatusUnprocessableEntity, "key-reused")
	}
	assert.Equal(t, 1, runs)
}

func TestKeyInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		started, finish := make(chan bool), make(chan bool)
		h := route(memory.New(), func(w http.ResponseWriter, _ *http.Request, _ *memory.Tx) error {
			started <- true
			<-finish
			w.WriteHeader(http.StatusCreated)
			return nil
		}, quiet)
		first := make(chan *httptest.ResponseRecorder)
		go func() { first <- post(h, "key", "") }()
		<-started
		assertProblem(t, post(h, "key", ""), http.StatusConflict, "key-in-use")
		close(finish)
		assert.Equal(t, http.StatusCreated, (<-first).Code)
		retry := post(h, "key", "")
		assert.Equal(t, http.StatusCreated, retry.Code)
		assert.Equal(t, "true", retry.Header().Get(replayed))
	})
}

func TestBody(t *testing.T) {
	var runs int
	h := route(memory.New(), count(&runs), quiet)
	assertProblem(t, post(h, "large", strings.Repeat("b", 1<<20+1)), http.StatusRequestEntityTooLarge, "body-too-large")
	assert.Equal(t, http.StatusOK, post(h, "large", strings.Repeat("b", 1<<20)).Code)
	small := route(memory.New(), count(&runs), quietWith(func(o *idempotency.Options) { o.MaxBodyBytes = 3 }))
	assertProblem(t, post(small, "key", "four"), http.StatusRequestEntityTooLarge, "body-too-large")
	broken := newRequest("key", "/orders", "")
	broken.Body = io.NopCloser(iotest.ErrReader(io.ErrUnexpectedEOF))
	assertProblem(t, serve(h, broken), http.StatusBadRequest, "body-unreadable")
}

// openShop returns a store with a table for orders, and a function that counts them.
func openShop(t *testing.T) (*sqlite.Store, func() int) {
	db, err := sqlite.Open(t.Context(), sqlitetemplate.NewFile(t), nil)
	require.NoError(t, err)
	t.Cleanup(func() { db.Close() })
	_, err = db.DB().ExecContext(t.Context(), "CREATE TABLE orders (id INTEGER PRIMARY KEY)")
	require.NoError(t, err)
	return db, func() (orders int) {
		require.NoError(t, db.DB().QueryRowContext(t.Context(), "SELECT count(*) FROM orders").Scan(&orders))
		return orders
	}
}

// insert adds an order before it calls the rest of the handler.
func insert(rest func(http.ResponseWriter, *http.Request) error) func(http.ResponseWriter, *http.Request, *sqlite.Tx) error {
	return func(w http.ResponseWriter, r *http.Request, tx *sqlite.Tx) error {
		if _, err := tx.SQL.ExecContext(r.Context(), "INSERT INTO orders DEFAULT VALUES"); err != nil {
			return err
		}
		return rest(w, r)
	}
}

// After a failure nothing is kept, and the same request is handled again.
func TestFailures(t *testing.T) {
	db, orders := openShop(t)
	var log bytes.Buffer
	var fail func(w http.ResponseWriter) error
	h := route(db, insert(func(w http.ResponseWriter, _ *http.Request) error { return fail(w) }), logTo(&log))

	fail = func(http.ResponseWriter) error { return errors.New("private") }
	w := post(h, "key", "")
	assert.NotContains(t, assertProblem(t, w, http.StatusServiceUnavailable, "unavailable"), "private")
	assert.Contains(t, log.String(), "private")

	fail = func(w http.ResponseWriter) error { http.Error(w, "mine", http.StatusBadGateway); return nil }
	w = post(h, "key", "")
	assert.Equal(t, "502 mine\n", fmt.Sprint(w.Code, " ", w.Body))

	fail = func(w http.ResponseWriter) error {
		http.Error(w, "mine", http.StatusInternalServerError)
		return io.EOF
	}
	w = post(h, "key", "")
	assert.Equal(t, "500 mine\n", fmt.Sprint(w.Code, " ", w.Body))

	fail = func(w http.ResponseWriter) error { _, err := w.Write(make([]byte, once.MaxAnswerBytes)); return err }
	assertProblem(t, post(h, "key", ""), http.StatusInternalServerError, "response-too-large")

	fail = func(http.ResponseWriter) error { panic(http.ErrAbortHandler) }
	assert.PanicsWithValue(t, http.ErrAbortHandler, func() { post(h, "key", "") })
	fail = func(w http.ResponseWriter) error { w.WriteHeader(0); return nil }
	assert.Panics(t, func() { post(h, "key", "") })

	assert.Zero(t, orders())
	fail = func(w http.ResponseWriter) error { _, err := w.Write(make([]byte, 700<<10)); return err }
	w = post(h, "key", "")
	assert.Equal(t, http.StatusOK, w.Code)
	assert.Empty(t, w.Header().Get(replayed))
	assert.Equal(t, 1, orders())
}

// With CommitRows, a status like 404 keeps the rows, and a refusal still rolls them back. Both are final.
func TestRejections(t *testing.T) {
	db, orders := openShop(t)
	reject := insert(func(w http.ResponseWriter, r *http.Request) error {
		if r.FormValue("refuse") != "" {
			return once.Refuse(errors.New("sold out"))
		}
		http.NotFound(w, r)
		return nil
	})
	h := route(db, reject, routers.Committing)
	for i := range 2 {
		w := serve(h, newRequest("refused", "/orders?refuse=1", ""))
		assert.Equal(t, "sold out", assertProblem(t, w, http.StatusConflict, "refused"))
		assert.Equal(t, i > 0, w.Header().Get(replayed) == "true")
	}
	assert.Zero(t, orders())
	for i := range 2 {
		w := post(h, "not-found", "")
		assert.Equal(t, http.StatusNotFound, w.Code)
		assert.Equal(t, i > 0, w.Header().Get(replayed) == "true")
	}
	assert.Equal(t, 1, orders())
}

// deadlocked rolls the first run of each transaction back, and runs it again.
type deadlocked struct{ *sqlite.Store }

func (d deadlocked) InTx(ctx context.Context, body func(context.Context, *sqlite.Tx) error) error {
	_ = d.Store.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		return errors.Join(body(ctx, tx), errors.New("deadlock"))
	})
	return d.Store.InTx(ctx, body)
}

func TestEachRunStartsAnew(t *testing.T) {
	db, orders := openShop(t)
	var runs int
	h := route(deadlocked{db}, insert(func(w http.ResponseWriter, r *http.Request) error {
		runs++
		assert.Empty(t, r.Header.Get("Seen"))
		r.Header.Set("Seen", "1")
		w.Header().Add("Run", fmt.Sprint(runs))
		body, err := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %d", body, runs)
		return err
	}), quiet)
	w := post(h, "key", "body")
	assert.Equal(t, "body 2", w.Body.String())
	assert.Equal(t, []string{"2"}, w.Header()["Run"])
	assert.Empty(t, w.Header().Get(replayed))
	assert.Equal(t, 1, orders())
}

// forgetful commits, and says so many times that it does not know.
type forgetful struct {
	*memory.Store
	times int
}

func (f *forgetful) InTx(ctx context.Context, body func(context.Context, *memory.Tx) error) error {
	err := f.Store.InTx(ctx, body)
	if f.times > 0 {
		f.times--
		return fmt.Errorf("the reply was lost: %w", countersign.ErrUnknownOutcome)
	}
	return err
}

func TestUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var runs int
		db := &forgetful{memory.New(), 1}
		h := route(db, count(&runs), quiet)
		w := post(h, "found-out", "")
		assert.Equal(t, "1", w.Body.String())
		assert.Empty(t, w.Header().Get(replayed), "it is the response of this request")

		db.times = 100
		assertProblem(t, post(h, "lost", ""), http.StatusServiceUnavailable, "unavailable")
		db.times = 0
		w = post(h, "lost", "")
		assert.Equal(t, "2", w.Body.String())
		assert.Equal(t, "true", w.Header().Get(replayed))
	})
}

func TestDatabaseIsGone(t *testing.T) {
	db, _ := openShop(t)
	h := route(db, insert(func(http.ResponseWriter, *http.Request) error { return nil }), quiet)
	require.NoError(t, db.Close())
	assertProblem(t, post(h, "key", ""), http.StatusServiceUnavailable, "unavailable")
}

// What is missing is an error of the server, and not a panic.
func TestNil(t *testing.T) {
	var runs int
	assertProblem(t, post(route(nil, count(&runs), quiet), "key", ""), http.StatusInternalServerError, "failed")
	assert.Equal(t, http.StatusInternalServerError, post(route[*memory.Tx](memory.New(), nil, quiet), "key", "").Code)
}

// After its response was deleted, a key is new.
func TestOldResponsesAreDeleted(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	var runs int
	h := route(db, count(&runs), quiet)
	const day = 24 * time.Hour
	for _, want := range []string{"1", "1", "2"} {
		assert.Equal(t, want, post(h, "key", "").Body.String())
		test.Advance(20 * day)
		_, err := retention.PruneAll(t.Context(), db, retention.Policy{Answers: 30 * day}, nil)
		require.NoError(t, err)
	}
	assert.Equal(t, "3", post(h, "another", "").Body.String())
}

func TestErasedResponseIsGone(t *testing.T) {
	db := memory.New()
	var runs int
	h := route(db, count(&runs), quiet)
	post(h, "key", "")
	_, err := db.EraseAnswer(t.Context(), once.EraseAnswer{Handler: "POST /orders", ID: `"" key`, Operator: "ann"})
	require.NoError(t, err)
	assertProblem(t, post(h, "key", ""), http.StatusGone, "response-erased")
	assert.Equal(t, 1, runs)
}
