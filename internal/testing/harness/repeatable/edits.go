package repeatable

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
)

// An edit replaces text in a file of the standard library. The line breaks of new become semicolons.
//
// Edits must leave all that importers know about a package as it is: see [link]. That includes its types, the number of its functions and
// the lines of its declarations. So they only change the bodies of functions.
type edit struct{ file, old, new string }

// turns declares t, the state of bubble's turns. The bubble's id is its address, because the bubble can't get a field.
//
//   - queue has the goroutines that were created or woken. They stay parked until their turn. The bubble's mutex guards it.
//   - seed belongs to the current turn.
//   - random is the state of the generator, which begins anew in each turn.
const turns = `t := (*struct{ queue gQueue; seed, random uint64 })(unsafe.Pointer(uintptr(bubble.id)))`

// takeTurns comes before a goroutine gp is made ready, and puts it into the queue instead. When all goroutines are parked, a bubble wakes
// the caller of synctest.Test or synctest.Wait, and counts it as active. Then one from the queue runs in its place.
//
// So a turn ends only when its goroutine is durably blocked or has ended, and not by preemption or for the garbage collector.
const takeTurns = `
	if bubble := gp.bubble; bubble != nil && gp.waitreason.isIdleInSynctest() {
		` + turns + `
		lock(&bubble.mu)
		if gp.waitreason != waitReasonSynctestRun && gp.waitreason != waitReasonSynctestWait {
			t.queue.pushBack(gp)
			unlock(&bubble.mu)
			return
		}
		if !t.queue.empty() {
			bubble.active--
			t.seed = (t.seed + uint64(bubble.now)) * 0xd1342543de82ef95 + 1
			t.random = t.seed
			for range t.seed >> 32 % uint64(t.queue.size) {
				t.queue.pushBack(t.queue.pop())
			}
			gp = t.queue.pop()
		}
		unlock(&bubble.mu)
	}`

// startParked lets a new goroutine of a bubble wait for its turn.
const startParked = `
	if gp.bubble != nil {
		ready(newproc1(fn, gp, pc, true, waitReasonSynctestSelect), 0, true)
		return
	}
	`

// draw is the generator of a bubble, SplitMix64. It goes into a function that only old modules use.
const draw = `
	if bubble := getg().bubble; bubble != nil {
		` + turns + `
		t.random += 0x9e3779b97f4a7c15
		x := (t.random ^ t.random>>30) * 0xbf58476d1ce4e5b9
		x = (x ^ x>>27) * 0x94d049bb133111eb
		return x ^ x>>31
	}`

// seedOfTurn gives maps their seeds and their first entries. It draws nothing, because caches and pools make maps in only some runs.
const seedOfTurn = `
	if bubble := getg().bubble; bubble != nil {
		` + turns + `
		return t.seed ^ t.seed>>32 | 1<<63
	}`

// ignoreAddress gives all pointers in interfaces the same hash. The children of a context are the keys of such a map.
const ignoreAddress = `
	if tab := (*iface)(p).tab; tab != nil && tab.Type.Kind() == abi.Pointer {
		return h
	}`

var edits = []edit{
	// Goroutines take turns.
	{"runtime/synctest.go", "bubbleGen.Add(1)", "uint64(uintptr(persistentalloc(64, 8, &memstats.other_sys)))"},
	begin("runtime/proc.go", "func ready(gp *g, traceskip int, next bool) {", takeTurns),
	{"runtime/proc.go", "newg := newproc1(fn, gp, pc, false,", startParked + "newg := newproc1(fn, gp, pc, false,"},

	// Random choices come from the bubble.
	begin("runtime/rand.go", "func legacy_fastrand64() uint64 {", draw),
	{"runtime/select.go", "cheaprandn(uint32(norder + 1))", "legacy_fastrand64() % uint64(norder+1)"},
	{"runtime/time.go", "t.rand = cheaprand()", "t.rand = uint32(legacy_fastrand64())"},
	{"math/rand/v2/rand.go", "runtime_rand runtime.rand", "runtime_rand runtime.fastrand64"},

	// The order of a map does not depend on the process. That includes global maps, which are made outside of bubbles.
	begin("runtime/rand.go", "func rand() uint64 {", seedOfTurn),
	begin("runtime/rand.go", "func maps_rand() uint64 {", "if getg().bubble == nil { return 1 }"),
	begin("runtime/alg.go", "func interhash(p unsafe.Pointer, h uintptr) uintptr {", ignoreAddress),
	{"runtime/alg.go", "hashkey[i] = uintptr(bootstrapRand())", "hashkey[i] = uintptr(uint64(i+1) * 0x9e3779b97f4a7c15)"},
	{"runtime/alg.go", "key[i] = bootstrapRand()", "key[i] = uint64(i+1) * 0x9e3779b97f4a7c15"},
}

// begin returns an edit that puts code at the beginning of a function.
func begin(file, signature, code string) edit { return edit{file, signature, signature + code} }

// editedPackages are those that edits change.
var editedPackages = []string{"runtime", "math/rand/v2"}

// writeOverlay writes the edited files into dir, and returns a file for the flag -overlay of the go command.
func writeOverlay(dir, goroot string) (string, error) {
	sources := map[string]string{}
	for _, e := range edits {
		if sources[e.file] == "" {
			original, err := os.ReadFile(filepath.Join(goroot, "src", e.file))
			if err != nil {
				return "", err
			}
			sources[e.file] = string(original)
		}
		if n := strings.Count(sources[e.file], e.old); n != 1 {
			return "", fmt.Errorf("%s of this version of Go has %q %d times: update the edits of package repeatable", e.file, e.old, n)
		}
		sources[e.file] = strings.Replace(sources[e.file], e.old, strings.ReplaceAll(e.new, "\n", ";"), 1)
	}
	replaced := map[string]string{}
	for file, source := range sources {
		copied := filepath.Join(dir, strings.ReplaceAll(file, "/", "_"))
		replaced[filepath.Join(goroot, "src", file)] = copied
		if err := os.WriteFile(copied, []byte(source), 0o600); err != nil {
			return "", err
		}
	}
	overlay, err := json.Marshal(struct{ Replace map[string]string }{replaced})
	if err != nil {
		return "", err
	}
	name := filepath.Join(dir, "overlay.json")
	return name, os.WriteFile(name, overlay, 0o600)
}
