package idempotency_test

import (
	"net/http"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestMissingOptionsStopTheStart(t *testing.T) {
	refusalOf := func(start func()) (err error) {
		defer func() { err, _ = recover().(error) }()
		start()
		return nil
	}
	for name, c := range map[string]struct {
		options idempotency.Options
		want    []string
	}{
		"no Caller":     {idempotency.Options{On4xx: idempotency.CommitRows}, []string{"Only OneCaller keeps the keys"}},
		"no On4xx":      {idempotency.Options{Caller: idempotency.OneCaller}, []string{"RollBackRows", "CommitRows"}},
		"unknown On4xx": {idempotency.Options{Caller: idempotency.OneCaller, On4xx: "keep"}, []string{"On4xx"}},
		"neither":       {idempotency.Options{}, []string{"Caller", "On4xx"}},
	} {
		for _, start := range []func(){
			func() { idempotency.Handler(memory.New(), count(new(int)), c.options) },
			func() { idempotency.Middleware(memory.New(), c.options) },
		} {
			var malformed *countersign.MalformedError
			require.ErrorAs(t, refusalOf(start), &malformed, name)
			for _, want := range c.want {
				assert.Contains(t, malformed.Error(), want, name)
			}
		}
	}
}

func TestOneCallerKeepsTheKeysThatWereStoredWithoutACaller(t *testing.T) {
	f := &fleet{db: routers.Any(memory.New())}
	assert.Equal(t, "200 run 1", f.startReleased(t, "/orders/1")("key"))
	assert.Equal(t, "200 run 1", f.start("/orders/1")("key"))
}

// The guide passes one function as Caller and DataSubject. OneCaller is no person whom an operator could erase.
func TestOneCallerIsNoDataSubject(t *testing.T) {
	o := quiet
	o.DataSubject = idempotency.OneCaller
	h := route(memory.New(), func(_ http.ResponseWriter, r *http.Request, _ *memory.Tx) error {
		assert.Zero(t, datasubject.Of(r.Context()))
		return nil
	}, o)
	assert.Equal(t, http.StatusOK, post(h, "key", "").Code)
}
