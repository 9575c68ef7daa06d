package idempotency_test

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var byBytes = quietWith(func(o *idempotency.Options) { o.Compare = idempotency.CompareBytes })

// A typed body makes a new request each time.
type typed struct{ contentType, body string }

func (b typed) request() *http.Request { return typedRequest(b.contentType, b.body) }

func asJSON(body string) typed { return typed{"application/json", body} }

// asForm returns a multipart body. A part is its parameters after name=, a line break, and its content.
func asForm(boundary string, parts ...string) typed {
	var body strings.Builder
	for _, part := range parts {
		parameters, content, _ := strings.Cut(part, "\n")
		fmt.Fprintf(&body, "--%s\r\nContent-Disposition: form-data; name=%s\r\n\r\n%s\r\n", boundary, parameters, content)
	}
	return typed{"multipart/form-data; boundary=" + boundary, body.String() + "--" + boundary + "--\r\n"}
}

func truncated(b typed) typed {
	return typed{b.contentType, b.body[:len(b.body)-len("--\r\n--x--\r\n")]}
}

func TestCompareContent(t *testing.T) {
	for name, c := range map[string]struct {
		first, retry typed
		isSame       bool
	}{
		"order of members":  {asJSON(`{"a":1,"b":{"c":2,"d":3}}`), asJSON(` {"b": {"d":3, "c":2}, "a": 1.0}`), true},
		"escapes":           {asJSON(`"é"`), asJSON(`"\u00e9"`), true},
		"+json":             {typed{"application/merge-patch+json", `{"a":1,"b":2}`}, typed{"Application/Merge-Patch+JSON", `{"b":2,"a":1}`}, true},
		"order of elements": {asJSON(`[1,2]`), asJSON(`[2,1]`), false},
		"large integers":    {asJSON(`9007199254740992`), asJSON(`9007199254740993`), false},
		"case":              {asJSON(`"a"`), asJSON(`"A"`), false},
		"repeated name":     {asJSON(`{"a":1,"a":3}`), asJSON(`{"a":2,"a":3}`), false},
		"two values":        {asJSON(`{} 1`), asJSON(`{} 2`), false},
		"other type":        {asJSON(`{}`), typed{"application/merge-patch+json", `{}`}, false},
		"text":              {typed{"text/plain", `{"a":1,"b":2}`}, typed{"text/plain", `{"b":2,"a":1}`}, false},
		"boundary":          {asForm("x", "a\n1", "f; filename=f\n2"), asForm("y", "a\n1", "f; filename=f\n2"), true},
		"order of fields":   {asForm("x", "a\n1", "b\n2"), asForm("y", "b\n2", "a\n1"), true},
		"order of values":   {asForm("x", "a\n1", "a\n2"), asForm("y", "a\n2", "a\n1"), false},
		"content of a file": {asForm("x", "f; filename=f\n1"), asForm("y", "f; filename=f\n2"), false},
		"name of a file":    {asForm("x", "f; filename=f\n1"), asForm("y", "f; filename=g\n1"), false},
		"truncated form":    {truncated(asForm("x", "a\n1", "b\n222")), truncated(asForm("x", "a\n1", "b\n333")), false},
		"plain form":        {typed{formType, "a=x+y&b[c]=2"}, typed{formType, "b%5Bc%5D=2&a=x%20y"}, true},
		"plain values":      {typed{formType, "a=1&a=2"}, typed{formType, "a=2&a=1"}, false},
		"malformed form":    {typed{formType, "a=1&b=%x1"}, typed{formType, "a=1&b=%x2"}, false},
		"no boundary":       {typed{"multipart/form-data", "1"}, typed{"multipart/form-data", "2"}, false},
	} {
		t.Run(name, func(t *testing.T) {
			status := func(h http.Handler) int {
				assert.Equal(t, "1", serve(h, c.first.request()).Body.String())
				assert.Equal(t, "1", serve(h, c.first.request()).Body.String())
				return serve(h, c.retry.request()).Code
			}
			want := map[bool]int{true: http.StatusOK, false: http.StatusUnprocessableEntity}
			one := http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprintf(w, "1") })
			assert.Equal(t, want[c.isSame], status(route(memory.New(), count(new(int)), quiet)))
			assert.Equal(t, want[c.isSame], status(idempotency.Middleware(memory.New(), quiet)(one)))
			assert.Equal(t, want[false], status(route(memory.New(), count(new(int)), byBytes)))
			assert.Equal(t, want[false], status(idempotency.Middleware(memory.New(), byBytes)(one)))
		})
	}
}

func TestSameContentAtAnotherURL(t *testing.T) {
	h := route(memory.New(), count(new(int)), quiet)
	serve(h, asJSON("{}").request())
	other := asJSON("{}").request()
	other.RequestURI += "?a=1"
	assertProblem(t, serve(h, other), http.StatusUnprocessableEntity, "key-reused")
}

func TestContentOfAParsedForm(t *testing.T) {
	h := route(memory.New(), count(new(int)), quiet)
	for i, form := range []typed{asForm("x", "f; filename=f\n1"), asForm("y", "f; filename=f\n1"), asForm("z", "f; filename=f\n2")} {
		r := form.request()
		require.NoError(t, r.ParseMultipartForm(1<<10))
		assert.Equal(t, i < 2, serve(h, r).Code == http.StatusOK)
	}
}

// During a deployment, processes with and without the option answer the same retries.
func TestComparisonCanChange(t *testing.T) {
	refuse := func(http.ResponseWriter, *http.Request, *memory.Tx) error { return once.Refuse(errors.New("sold out")) }
	for _, handle := range []func(http.ResponseWriter, *http.Request, *memory.Tx) error{count(new(int)), refuse} {
		for _, options := range [][2]idempotency.Options{{byBytes, quiet}, {quiet, byBytes}} {
			for _, body := range []typed{asJSON(`{"b":1, "a":2}`), asForm("x", "a\n1")} {
				db := memory.New()
				first := serve(route(db, handle, options[0]), body.request())
				retry := serve(route(db, handle, options[1]), body.request())
				assert.Equal(t, first.Code, retry.Code)
				assert.Equal(t, first.Body, retry.Body)
				assert.Equal(t, "true", retry.Header().Get(replayed))
			}
		}
	}
}

func TestRefusedAndErasedRequestsMatchByContent(t *testing.T) {
	db := memory.New()
	h := route(db, func(http.ResponseWriter, *http.Request, *memory.Tx) error { return once.Refuse(errors.New("sold out")) }, quiet)
	for _, body := range []string{`{"a":1,"b":2}`, `{"b":2,"a":1}`} {
		assert.Equal(t, "sold out", assertProblem(t, serve(h, asJSON(body).request()), http.StatusConflict, "refused"))
	}
	_, err := db.EraseAnswer(t.Context(), once.EraseAnswer{Handler: "POST /orders", ID: `"" k`, Operator: "ann"})
	require.NoError(t, err)
	assertProblem(t, serve(h, asJSON(`{"b":2,"a":1}`).request()), http.StatusGone, "response-erased")
}

func TestStoredHashesNeverChange(t *testing.T) {
	for body, hash := range map[typed]string{
		asJSON(`{"a":[1.5,"é",null,true]}`):     "b3d22999c04538bb7b78d1b59ddab58f05558b420e187b17458242ed6f7296b7",
		{formType, "b=1&a=2"}:                   "2c4b50b50eb218299981acad2d6396774e794840f49a6b69b11a9f380075da6e",
		asForm("x", "a\n1", "f; filename=f\n2"): "770e3733b1bd0403ea153e72901fde7982c5b91d54e49ab9e7e35e5c6ae071b6",
	} {
		db := memory.New()
		serve(route(db, count(new(int)), quiet), body.request())
		stored, err := db.ReadAnswer(t.Context(), "POST /orders", `"" k`)
		require.NoError(t, err)
		assert.Contains(t, string(stored.Answer), `"content":"`+hash+`"`)
		assert.Equal(t, sha256.Sum256(fmt.Appendf(nil, "\"/orders\" %q\n%s", body.contentType, body.body)), stored.BodySum)
	}
}

func TestUploadOfCurl(t *testing.T) {
	curl, err := exec.LookPath("curl")
	if err != nil {
		t.Skip("curl is not installed")
	}
	uploads := 0
	server := httptest.NewServer(behind(memory.New(), func(w http.ResponseWriter, r *http.Request) {
		uploads++
		_, file, err := r.FormFile("scan")
		if assert.NoError(t, err) {
			fmt.Fprintf(w, "upload %d has %d bytes, ", uploads, file.Size)
		}
	}, quiet))
	defer server.Close()
	path := filepath.Join(t.TempDir(), "scan.png")
	upload := func(content string) string {
		require.NoError(t, os.WriteFile(path, []byte(strings.Repeat(content, 100_000)), 0o600))
		out, err := exec.CommandContext(t.Context(), curl, "-q", "-s", "--noproxy", "*", "-w", "%{http_code}",
			"-H", "Idempotency-Key: k", "-F", "title=scan", "-F", "scan=@"+path, server.URL+"/orders/1").Output()
		require.NoError(t, err)
		return string(out)
	}
	for range 2 {
		assert.Equal(t, "upload 1 has 100000 bytes, 200", upload("a"))
	}
	assert.Regexp(t, "key-reused.*422$", upload("b"))
}
