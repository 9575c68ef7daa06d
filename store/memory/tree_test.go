package memory

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/countersign/countersign/store/driver/kv"
	"github.com/stretchr/testify/assert"
)

// A tree holds what a map holds, in order, and changes never reach an older tree.
func TestTreeIsAnOrderedMap(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	all, s := map[string]string{}, &state{}
	for i := range 1000 {
		before, wanted := s.tree.Load(), maps.Clone(all)
		assert.NoError(t, s.Update(func(w kv.Writer) error {
			for range r.IntN(10) {
				key, value := fmt.Sprint(r.IntN(300)), fmt.Sprint(i)
				if r.IntN(3) == 0 {
					assert.NoError(t, w.Delete([]byte(key)))
					delete(all, key)
				} else {
					assert.NoError(t, w.Put([]byte(key), []byte(value)))
					all[key] = value
				}
				got, _ := w.Get([]byte(key))
				assert.Equal(t, all[key], string(got))
			}
			return nil
		}))
		if now := s.tree.Load(); i%10 == 0 {
			for _, descending := range []bool{false, true} {
				from, to := fmt.Sprint(r.IntN(300)), fmt.Sprint(r.IntN(300))
				assert.Equal(t, between(wanted, from, to, descending), scanned(before, from, to, descending))
				assert.Equal(t, between(all, from, to, descending), scanned(now, from, to, descending))
			}
		}
	}
}

func between(all map[string]string, from, to string, descending bool) []string {
	var found []string
	for _, key := range slices.Sorted(maps.Keys(all)) {
		if key >= from && key < to {
			found = append(found, key+"="+all[key])
		}
	}
	if descending {
		slices.Reverse(found)
	}
	return found
}

func scanned(t *tree, from, to string, descending bool) []string {
	var found []string
	t.scan([]byte(from), []byte(to), descending, func(key, value []byte) bool {
		found = append(found, string(key)+"="+string(value))
		return true
	})
	return found
}
