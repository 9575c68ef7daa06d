package idempotency_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	formType   = "application/x-www-form-urlencoded"
	uploadType = "multipart/form-data; boundary=b"
	fieldBody  = "--b\r\nContent-Disposition: form-data; name=f\r\n\r\n%d\r\n--b--\r\n"
	fileBody   = "--b\r\nContent-Disposition: form-data; name=f; filename=f\r\n\r\n%d\r\n--b--\r\n"
)

func typedRequest(contentType, body string) *http.Request {
	r := newRequest("k", "/orders", body)
	r.Header.Set("Content-Type", contentType)
	return r
}

func TestBodyThatMiddlewareHasRead(t *testing.T) {
	parse := func(r *http.Request) { r.FormValue("token") }
	drain := func(r *http.Request) { _, _ = io.Copy(io.Discard, r.Body) }
	compact := func(r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		r.Body = io.NopCloser(strings.NewReader(strings.ReplaceAll(string(body), " ", "")))
	}
	// The statuses of a request, of its retry, and of another request with the same key and length.
	compared := []int{200, 200, 422}
	refused := []int{500, 500, 500}
	neverReplayed := []int{200, 411, 411}
	likeEmpty := []int{200, 200, 200}
	for name, c := range map[string]struct {
		contentType, body string
		middleware        func(*http.Request)
		want, chunked     []int
	}{
		"form":           {formType, "n=%d", parse, compared, compared},
		"multipart":      {uploadType, fieldBody, parse, compared, compared},
		"file":           {uploadType, fileBody, parse, compared, compared},
		"no form":        {"application/json", "[%d]", parse, compared, compared},
		"rewritten":      {"application/json", "[ %d ]", compact, compared, compared},
		"drained":        {"application/json", "[%d]", drain, refused, likeEmpty},
		"newline left":   {"application/json", "[%d]\n", func(r *http.Request) { _, _ = io.CopyN(io.Discard, r.Body, 3) }, refused, neverReplayed},
		"form of a copy": {formType, "n=%d", func(r *http.Request) { parse(r.Clone(r.Context())) }, refused, likeEmpty},
		"partly read":    {formType, "n=%d&a=b", func(r *http.Request) { _, _ = io.CopyN(io.Discard, r.Body, 4) }, refused, nil},
	} {
		for chunked, want := range map[bool][]int{false: c.want, true: c.chunked} {
			runs := 0
			h := route(memory.New(), count(&runs), quiet)
			for i, status := range want {
				r := typedRequest(c.contentType, fmt.Sprintf(c.body, i/2))
				if chunked {
					r.ContentLength = -1
				}
				c.middleware(r)
				assert.Equal(t, status, serve(h, r).Code, "%s, chunked: %t, request %d", name, chunked, i)
			}
			assert.LessOrEqual(t, runs, 1, name)
		}
	}
}

func TestStoredFingerprintsStillMatch(t *testing.T) {
	db := memory.New()
	stored := once.Message{Handler: "POST /orders", ID: `"" k`, Body: []byte(`"/orders" "` + formType + "\"\nb=1&a=2"), PublishedNow: true}
	_, err := once.Do(t.Context(), db, stored, func(context.Context, *memory.Tx) (map[string]any, error) {
		return map[string]any{"run": "r", "status": http.StatusCreated, "header": http.Header{}}, nil
	})
	require.NoError(t, err)
	h := route(db, count(new(int)), quiet)
	assert.Equal(t, http.StatusCreated, serve(h, typedRequest(formType, "b=1&a=2")).Code)

	assert.Equal(t, http.StatusCreated, serve(route(db, count(new(int)), quiet), typedRequest(formType, "b=1&a=2")).Code)

	restored := typedRequest(formType, "b=1&a=2")
	require.NoError(t, restored.ParseForm())
	restored.Body = io.NopCloser(strings.NewReader("b=1&a=2"))
	assert.Equal(t, http.StatusCreated, serve(h, restored).Code)
}

func TestEmptyBodyInChunksIsEmpty(t *testing.T) {
	h := route(memory.New(), count(new(int)), quiet)
	for _, length := range []int64{-1, -1, 0} {
		r := typedRequest(formType, "")
		r.ContentLength = length
		assert.Equal(t, "1", serve(h, r).Body.String())
	}
}

func TestNilBodyIsEmpty(t *testing.T) {
	h := route(memory.New(), count(new(int)), quiet)
	r := newRequest("k", "/orders", "")
	r.Body = nil
	assert.Equal(t, "1", serve(h, r).Body.String())
	assert.Equal(t, "1", post(h, "k", "").Body.String())
}

func TestTemporaryFilesAreRemoved(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	t.Setenv("TMP", dir)
	files := func() int {
		entries, err := os.ReadDir(dir)
		require.NoError(t, err)
		return len(entries)
	}
	upload := func(r *http.Request, end func() error) {
		defer func() { _ = recover() }()
		route(memory.New(), func(_ http.ResponseWriter, r *http.Request, _ *memory.Tx) error {
			assert.NoError(t, r.ParseMultipartForm(1))
			assert.Equal(t, 1, files())
			return end()
		}, quiet).ServeHTTP(httptest.NewRecorder(), r)
	}
	succeed := func() error { return nil }
	for _, end := range []func() error{succeed, func() error { return errors.New("failed") }, func() error { panic("broken") }} {
		upload(typedRequest(uploadType, fileBody), end)
		assert.Zero(t, files())
	}
	parsed := typedRequest(uploadType, fileBody)
	require.NoError(t, parsed.ParseMultipartForm(1))
	upload(parsed, succeed)
	assert.Equal(t, 1, files(), "middleware can still use its files")
}
