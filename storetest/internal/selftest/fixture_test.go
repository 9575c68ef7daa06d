package selftest

import (
	"encoding/json"
	"io/fs"
	"math"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/countersign/countersign/conformance"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/storetest/internal/cases/fixtures"
	"github.com/countersign/countersign/storetest/internal/catalogue"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// eachFixture calls f with each fixture of package conformance.
func eachFixture(t testing.TB, f func(name string, data []byte)) {
	t.Helper()
	for _, fsys := range []fs.FS{conformance.AcknowledgmentLedger(), conformance.OccurrenceQueue(), conformance.DurableOwner(), conformance.EventLog(), conformance.EffectReceipt()} {
		names, err := fs.Glob(fsys, "*.json")
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			data, err := fs.ReadFile(fsys, name)
			if err != nil {
				t.Fatal(err)
			}
			f(name, data)
		}
	}
}

// changeEach calls try after it has changed a value of a JSON text, for each value.
func changeEach(v any, try func()) {
	change := func(one any, set func(any)) {
		switch one := one.(type) {
		case string:
			set(one + "!")
		case json.Number:
			set(one + "1")
		case bool:
			set(!one)
		case nil:
			set("something")
		default:
			changeEach(one, try)
			return
		}
		try()
		set(one)
	}
	switch v := v.(type) {
	case fixtures.Object:
		for name, one := range v {
			change(one, func(other any) { v[name] = other })
		}
	case []any:
		for i, one := range v {
			change(one, func(other any) { v[i] = other })
		}
	}
}

// Everything that a fixture expects must count, and a sound store must fail if something else is
// expected.
func TestReplayComparesEverything(t *testing.T) {
	tier.Thorough(t)
	eachFixture(t, func(name string, data []byte) {
		f, err := fixtures.Parse(data)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range f.Scenarios {
			replay := fixtures.Fixture{Kind: f.Kind, Scenarios: []fixtures.Scenario{s}}.Replay
			check := func(expected any) {
				before, replayed := fixtures.CanonicalJSON(expected), false
				changeEach(expected, func() {
					if fixtures.CanonicalJSON(expected) == before {
						t.Errorf("%s, scenario %s: an expectation does not count: %s", name, s.ID, before)
					}
					if !replayed && !(suite.Case{Run: replay}).Try(t.Context(), goodHarness()).Failed() {
						t.Errorf("%s, scenario %s: a wrong expectation is not noticed in %s", name, s.ID, fixtures.CanonicalJSON(expected))
					}
					replayed = true
				})
			}
			for i, st := range s.Steps {
				if check(st.Expect.Result); i == len(s.Steps)-1 {
					check(st.Expect.Image)
				}
			}
			if s.Fingerprints != nil {
				check(s.Fingerprints.Expect)
			}
			for _, r := range s.Reconciliations {
				check(r.Expect)
			}
		}
	})
}

// An unknown field could be an expectation that the suite does not check.
func TestFixturesAreReadStrictly(t *testing.T) {
	eachFixture(t, func(name string, data []byte) {
		good := string(data)
		head, _, _ := strings.Cut(good, `"scenarios"`)
		for what, bad := range map[string]string{
			"nothing":              "",
			"cut short":            good[:len(good)/2],
			"trailing data":        good + "{}",
			"another version":      strings.Replace(good, `"protocol_version": 1`, `"protocol_version": 2`, 1),
			"another kind":         strings.Replace(good, `"kind": "`, `"kind": "My`, 1),
			"an unknown field":     strings.Replace(good, `"scenarios"`, `"comment": 1, "scenarios"`, 1),
			"no scenarios":         head + `"scenarios": []}`,
			"a field twice":        strings.Replace(good, `"kind"`, `"kind": "DurableOwner", "kind"`, 1),
			"half a surrogate":     strings.Replace(good, `"description": "`, `"description": "\ud800`, 1),
			"what is not UTF-8":    strings.Replace(good, `"description": "`, "\"description\": \"\xff", 1),
			"an unknown operation": strings.Replace(good, `"type": "`, `"type": "my_`, 1),
			"a missing field":      strings.Replace(good, `"description"`, `"describes"`, 1),
		} {
			v := verdictOf(t, func(t suite.T) { catalogue.Replay(t, goodHarness(), fstest.MapFS{"f.json": {Data: []byte(bad)}}) })
			if all := strings.Join(v.Failures, "\n"); !strings.Contains(all, "f.json is not a fixture") {
				t.Errorf("%s with %s: want an error, got %q", name, what, all)
			}
		}
	})
}

func TestReplayFindsFilesAnywhere(t *testing.T) {
	var good []byte
	eachFixture(t, func(_ string, data []byte) { good = data })
	bad := []byte(strings.Replace(string(good), `"first": 0`, `"first": 7`, 1))
	for name, tt := range map[string]struct {
		files fstest.MapFS
		want  string
	}{
		"sound fixtures":      {fstest.MapFS{"a.json": {Data: good}, "b/c.json": {Data: good}, "README.md": {}}, ""},
		"a wrong expectation": {fstest.MapFS{"a.json": {Data: good}, "b/c/wrong.json": {Data: bad}}, "fixtures/b/c/wrong: scenario"},
		"no fixture":          {fstest.MapFS{"README.md": {Data: good}, "a.json/README.md": {Data: good}}, "no *.json file"},
		"an empty one":        {fstest.MapFS{"good.json": {Data: good}, "empty.json": {}}, "empty.json is not a fixture"},
	} {
		v := verdictOf(t, func(t suite.T) { catalogue.Replay(t, goodHarness(), tt.files) })
		if all := strings.Join(v.Failures, "\n"); v.Failed() != (tt.want != "") || !strings.Contains(all, tt.want) {
			t.Errorf("%s: want a failure with %q, got %q", name, tt.want, all)
		}
	}
	if v := verdictOf(t, func(t suite.T) { catalogue.Replay(t, goodHarness(), nil) }); !v.Failed() {
		t.Error("no file system at all is not a failure")
	}
}

// A number that does not fit must reach the store, which must refuse it.
func TestNumbersThatDoNotFitAreMalformed(t *testing.T) {
	for text, want := range map[string]fixtures.Number{
		"0": 0, "7": 7, "1.0": 1, "1e2": 100, "9223372036854775807": 1<<63 - 1, "18446744073709551616": math.MaxUint64, "1e400": math.MaxUint64, "-1": math.MaxUint64, "0.5": math.MaxUint64, "1e20": math.MaxUint64,
	} {
		var n fixtures.Number
		if err := json.Unmarshal([]byte(text), &n); err != nil || n != want {
			t.Errorf("%s became %d, %v, want %d", text, n, err, want)
		}
	}
	var v fixtures.Version
	if err := json.Unmarshal([]byte("4294967297"), &v); err != nil || v != math.MaxUint32 {
		t.Errorf("a version of 33 bits became %d, %v", v, err)
	}
}

// fixtures.Parse must never panic. If it accepts a file, the suite can make requests of it.
func FuzzParseFixture(f *testing.F) {
	eachFixture(f, func(_ string, data []byte) { f.Add(data) })
	f.Fuzz(func(_ *testing.T, data []byte) {
		fx, err := fixtures.Parse(data)
		if err != nil {
			return
		}
		for _, s := range fx.Scenarios {
			for _, st := range s.Steps {
				_ = model.Describe(s.Request(st.Op))
			}
		}
	})
}
