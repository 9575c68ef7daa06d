package repeatable

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// folderVariable names the folder in which the second process of [Check] leaves its histories.
const folderVariable = "COUNTERSIGN_TEST_HISTORIES"

// Check fails unless each seed has the same history in two processes. The second one has another GOMAXPROCS, collects garbage more
// often, and takes the seeds backwards, so that it has other things in its caches. t must be a top-level test. simulate passes
// each line of a history to show.
func Check(t *testing.T, seeds []uint64, simulate func(seed uint64, show func(line string))) {
	if isEdited == "" {
		t.Skip("seeds repeat exactly only with " + optInVariable + "=1, and without the race detector")
	}
	historyOf := func(seed uint64) string {
		var history strings.Builder
		simulate(seed, func(line string) { fmt.Fprintln(&history, line) })
		return history.String()
	}
	if dir := os.Getenv(folderVariable); dir != "" {
		for _, seed := range slices.Backward(seeds) {
			if err := os.WriteFile(filepath.Join(dir, fmt.Sprint(seed)), []byte(historyOf(seed)), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		return
	}
	dir := runInSecondProcess(t)
	for _, seed := range seeds {
		other, err := os.ReadFile(filepath.Join(dir, fmt.Sprint(seed)))
		if err != nil {
			t.Fatal(err)
		}
		if difference := firstDifference(historyOf(seed), string(other)); difference != "" {
			t.Errorf("seed %d has two histories: %s", seed, difference)
		}
	}
}

// runInSecondProcess returns the folder with that process's histories.
func runInSecondProcess(t *testing.T) string {
	program, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	cores := "1"
	if runtime.GOMAXPROCS(0) == 1 {
		cores = "4"
	}
	dir := t.TempDir()
	second := exec.CommandContext(t.Context(), program, "-test.run=^"+t.Name()+"$")
	second.Env = append(os.Environ(), folderVariable+"="+dir, "GOMAXPROCS="+cores, "GOGC=70")
	if out, err := second.CombinedOutput(); err != nil {
		t.Fatalf("the second process: %v\n%s", err, out)
	}
	return dir
}

// firstDifference returns "" for equal histories.
func firstDifference(a, b string) string {
	these := append(strings.Split(a, "\n"), "the end")
	those := append(strings.Split(b, "\n"), "the end")
	for i := range min(len(these), len(those)) {
		if these[i] != those[i] {
			return fmt.Sprintf("line %d is\n\t%s\nor\n\t%s", i+1, these[i], those[i])
		}
	}
	return ""
}
