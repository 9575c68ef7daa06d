// Package ruleout shows that a simulation notices each of the library's rules. It builds the simulation with a switch in the source of
// every rule, and runs it once without each. The library itself has no such switches.
package ruleout

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/repeatable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/stretchr/testify/require"
)

// A Rule is a promise of the library, with the place in the source that keeps it.
type Rule struct {
	// Seed is that of a history which fails without the rule. Give a new rule 0, and [Simulation.FindEach] says which seed to store.
	// A rule that no seed finds needs a unit test instead of an entry.
	Seed uint64

	Name   string // empty for a further change that the rule before it needs
	File   string // from the root of the module
	Anchor string // is in the file exactly once

	// Replacement takes the anchor's place. In it, $0 is the anchor, and OUT is true while this rule is taken out. Otherwise the code must
	// do what it did. Anchors must not overlap, because one build has all replacements.
	Replacement string
}

// Rules converts a table whose type the caller has defined as a [Rule]. go vet lets only such a table leave out the names of the fields.
func Rules[R ~struct {
	Seed                            uint64
	Name, File, Anchor, Replacement string
}](table []R) []Rule {
	rules := make([]Rule, len(table))
	for i, r := range table {
		rules[i] = Rule(r)
	}
	return rules
}

// A Group has rules for which the same histories are searched.
type Group struct {
	Rules    []Rule
	Flags    []string // choose among the seeds
	LastSeed uint64   // ends a search
	Failure  string   // must be in the text of a failure; empty for any failure
}

// A Simulation is the package in the current folder. It has a TestSimulation with the flags -after and -seeds, which reports a failure
// as "seed N: …".
type Simulation struct {
	ModuleRoot string // relative to that folder
	Groups     []Group
}

const ruleVariable = "COUNTERSIGN_TEST_RULE_OUT" // only the changed source reads it

// switchSource is added to each package that has a rule.
const switchSource = `package %s

import "os"

var ruleOut = os.Getenv(%q)
`

// changedSources returns the files of the library, by their absolute paths, with a switch for each rule.
func (s Simulation) changedSources(t *testing.T) map[string]string {
	root, err := filepath.Abs(s.ModuleRoot)
	require.NoError(t, err)
	var rules []Rule
	for _, g := range s.Groups {
		rules = append(rules, g.Rules...)
	}
	sources := map[string]string{}
	name := ""
	for _, r := range rules {
		name = cmp.Or(r.Name, name)
		path := filepath.Join(root, r.File)
		if sources[path] == "" {
			text, err := os.ReadFile(path)
			require.NoError(t, err)
			sources[path] = string(text)
			folder := filepath.Dir(path)
			sources[filepath.Join(folder, "rule_out.go")] = fmt.Sprintf(switchSource, filepath.Base(folder), ruleVariable)
		}
		if n := strings.Count(sources[path], r.Anchor); n != 1 {
			t.Errorf("%s has %q %d times: in rules_test.go, say where it now keeps the rule %q", r.File, r.Anchor, n, name)
		}
		replacement := strings.NewReplacer("$0", r.Anchor, "OUT", "(ruleOut == "+strconv.Quote(name)+")").Replace(r.Replacement)
		sources[path] = strings.Replace(sources[path], r.Anchor, replacement, 1)
	}
	return sources
}

// CheckSource fails if the source no longer has the anchor of a rule. It builds nothing.
func (s Simulation) CheckSource(t *testing.T) {
	for path, source := range s.changedSources(t) {
		_, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
		require.NoError(t, err)
	}
}

var failedSeed = regexp.MustCompile(`seed (\d+): .*`)

// FindEach fails unless each rule has a seed that fails without it, and passes with it. It searches only if the stored seed no longer
// fails, and then logs the seed to store. Only make thorough runs it.
func (s Simulation) FindEach(t *testing.T) {
	tier.Thorough(t)
	program := s.buildWithSwitches(t)
	for _, g := range s.Groups {
		for _, r := range g.Rules {
			if r.Name == "" {
				continue
			}
			t.Run(r.Name, func(t *testing.T) {
				t.Parallel()
				g.find(t, program, r)
			})
		}
	}
}

func (g Group) find(t *testing.T, program string, r Rule) {
	var seed uint64
	var output string
	if r.Seed != 0 {
		seed, output = g.search(t, program, r.Name, r.Seed, r.Seed)
	}
	if seed == 0 {
		seed, output = g.search(t, program, r.Name, 1, g.LastSeed)
		require.NotZero(t, seed, "no seed has found it:\n%s", output)
		t.Logf("seed %d does not find the rule %q: store seed %d in rules_test.go", r.Seed, r.Name, seed)
	}
	t.Log(output)

	output, err := g.simulateWithout(t, program, "no rule", seed, seed)
	require.NoError(t, err, "the seed also fails with the rule:\n%s", output)
}

// search returns the first seed of a range that has the group's failure without a rule, and the text of that failure. If there is none,
// it returns 0 and the program's last output.
func (g Group) search(t *testing.T, program, rule string, first, last uint64) (seed uint64, output string) {
	for ; first <= last; first = seed + 1 {
		output, _ = g.simulateWithout(t, program, rule, first, last)
		finding := failedSeed.FindStringSubmatch(output)
		if finding == nil {
			break
		}
		var err error
		seed, err = strconv.ParseUint(finding[1], 10, 64)
		require.NoError(t, err)
		if strings.Contains(output, g.Failure) {
			return seed, finding[0]
		}
	}
	return 0, output
}

func (g Group) simulateWithout(t *testing.T, program, rule string, first, last uint64) (string, error) {
	flags := []string{"-test.run=^TestSimulation$", fmt.Sprint("-after=", first-1), fmt.Sprint("-seeds=", last-first+1)}
	command := exec.CommandContext(t.Context(), program, append(flags, g.Flags...)...)
	command.Env = append(os.Environ(), ruleVariable+"="+rule, "GOMAXPROCS=1") // so that the first seed that fails is reported
	output, err := command.CombinedOutput()
	return string(output), err
}

// buildWithSwitches returns the path of the simulation's program, built with the changed sources.
func (s Simulation) buildWithSwitches(t *testing.T) string {
	folder := t.TempDir()
	overlay := map[string]string{}
	for path, source := range s.changedSources(t) {
		changed := filepath.Join(folder, strconv.Itoa(len(overlay))+".go")
		require.NoError(t, os.WriteFile(changed, []byte(source), 0o600))
		overlay[path] = changed
	}
	require.False(t, t.Failed())
	text, err := json.Marshal(struct{ Replace map[string]string }{overlay})
	require.NoError(t, err)
	overlayFile := filepath.Join(folder, "overlay.json")
	require.NoError(t, os.WriteFile(overlayFile, text, 0o600))

	program, err := repeatable.Build(t.TempDir(), "-overlay", overlayFile) // a stored seed must have the same history each time
	require.NoError(t, err)
	return program
}
