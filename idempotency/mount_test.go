package idempotency_test

import (
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/idempotency"
	"github.com/countersign/countersign/internal/testing/routers"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// mount returns a process that serves prefix+"/7/cancel" behind StripPrefix.
func (f *fleet) mount(prefix, variable string) func(key, body string) string {
	mux := http.NewServeMux()
	mux.Handle("POST /{"+variable+"}/cancel", idempotency.Handler(f.db, func(w http.ResponseWriter, _ *http.Request, _ once.Tx) error {
		_, err := fmt.Fprint(w, "run ", f.runs.Add(1))
		return err
	}, quiet))
	h := http.StripPrefix(prefix, mux)
	return func(key, body string) string {
		return routers.Summary(serve(h, newRequest(key, prefix+"/7/cancel", body)))
	}
}

// mountReleased is mount for a release that knows only the route's own name.
func (f *fleet) mountReleased(t *testing.T, prefix, variable string) func(key string) string {
	return f.startReleasedAt(t, prefix+"/7/cancel", "/{"+variable+"}/cancel")
}

func TestMountedRoutesKeepSeparateKeys(t *testing.T) {
	routes := [][2]string{{"/payments", "payment"}, {"/shipments", "shipment"}, {"", "order"}}
	for _, hasOldKeys := range []bool{false, true} {
		for first := range routes {
			t.Run(fmt.Sprint(hasOldKeys, first), func(t *testing.T) {
				f := &fleet{db: routers.Any(memory.New())}
				if hasOldKeys {
					for _, route := range routes {
						f.mountReleased(t, route[0], route[1])(route[1])
					}
				}
				for _, key := range []string{"new", "payment", "shipment", "order"} {
					for i := range routes {
						route := routes[(first+i)%len(routes)]
						if hasOldKeys && key == route[1] {
							continue
						}
						want := fmt.Sprint("200 run ", f.runs.Load()+1)
						process := f.mount(route[0], route[1])
						assert.Equal(t, want, process(key, ""), route)
						assert.Equal(t, want, process(key, ""), route)
						assert.Equal(t, want, f.mountReleased(t, route[0], route[1])(key), "the identity is unchanged")
					}
				}
			})
		}
	}
}

func TestRenamedVariableUnderAMountKeepsItsKeys(t *testing.T) {
	for name, open := range registries {
		t.Run(name, func(t *testing.T) {
			f := &fleet{db: open(t).db}
			assert.Equal(t, "200 run 1", f.mountReleased(t, "/payments", "payment")("before"))
			assert.Equal(t, "200 run 2", f.mountReleased(t, "/shipments", "shipment")("before"))
			processes := []func(string, string) string{f.mount("/shipments", "b"), f.mount("/shipments", "c"), f.mount("/shipments", "shipment")}
			for i, first := range processes {
				assert.Equal(t, "200 run 2", first("before", ""))
				key, want := fmt.Sprint(i), fmt.Sprint("200 run ", i+3)
				assert.Equal(t, want, first(key, ""))
				for _, other := range processes {
					assert.Equal(t, want, other(key, ""))
					assert.Regexp(t, "^422 ", other(key, "another body"))
				}
			}
			assert.Equal(t, "200 run 1", f.mount("/payments", "id")("before", ""))

			responses := make([]string, len(processes))
			var wg sync.WaitGroup
			for i, process := range processes {
				wg.Go(func() { responses[i] = process("race", "") })
			}
			wg.Wait()
			assert.Regexp(t, "^200 run", responses[0])
			assert.Equal(t, []string{responses[0], responses[0], responses[0]}, responses)
		})
	}
}

func TestRenamingSeparatesMountsThatSharedAName(t *testing.T) {
	f := &fleet{db: routers.Any(memory.New())}
	payments, shipments := f.mount("/payments", "id"), f.mount("/shipments", "shipment")
	assert.Equal(t, "200 run 1", f.mount("/shipments", "id")("old", ""))
	assert.Equal(t, "200 run 1", shipments("old", ""))
	assert.Equal(t, "200 run 2", payments("a", ""))
	assert.Equal(t, "200 run 3", shipments("a", ""))
	assert.Equal(t, "200 run 4", shipments("b", ""))
	assert.Equal(t, "200 run 5", payments("b", ""))
}

func TestHostsOfPatternsKeepSeparateKeys(t *testing.T) {
	f := &fleet{db: routers.Any(memory.New())}
	assert.Equal(t, "200 run 1", f.startReleased(t, "a.example/orders/{a}")("key"))
	assert.Equal(t, "200 run 2", f.start("b.example/orders/{b}")("key"))
	assert.Equal(t, "200 run 3", f.start("/orders/{c}")("key"))
	assert.Equal(t, "200 run 1", f.start("a.example/orders/{d}")("key"))
}

func TestMountedRouteIsPrunedAndErased(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	f := &fleet{db: routers.Any(db)}
	renamed := f.mount("/payments", "b")
	renamed("first", "")
	f.mount("/payments", "a")("key", "")
	test.Advance(2 * time.Hour)
	_, err := retention.PruneAll(t.Context(), db, retention.Policy{Answers: time.Hour}, nil)
	require.NoError(t, err)
	assert.Equal(t, "200 run 3", f.mount("/payments", "a")("key", ""))

	erase := func(handler, id string) {
		_, err := db.EraseAnswer(t.Context(), once.EraseAnswer{Handler: handler, ID: id, Operator: "ann"})
		require.NoError(t, err)
	}
	f.mountReleased(t, "/payments", "a")("before")
	erase("POST /{a}/cancel", `"" before`)
	assert.Regexp(t, "^410 ", f.mount("/payments", "c")("before", ""))
	erase("POST /{a}/cancel", `"" key`)
	assert.Regexp(t, "^410 ", renamed("key", ""))
	erase("countersign:mounts", `"" key "/payments" "POST /{}/cancel"`)
	assert.Regexp(t, "^410 ", renamed("key", ""))
}
