package meta_test

import (
	"bytes"
	"context"
	"encoding/gob"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/meta"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// captureWarnings replaces the default logger, so its test can't be parallel.
func captureWarnings(t *testing.T) *bytes.Buffer {
	var lines bytes.Buffer
	before := slog.Default()
	slog.SetDefault(slog.New(slog.NewTextHandler(&lines, nil)))
	t.Cleanup(func() { slog.SetDefault(before) })
	return &lines
}

func allOf(ctx context.Context) map[string]string { return maps.Collect(meta.Of(ctx).All()) }

func TestValueThatDoesNotFitIsLeftOutWithAWarning(t *testing.T) {
	warnings := captureWarnings(t)
	long := strings.Repeat("\xff", meta.MaxBytes-len("a1b"))
	full := meta.Set(meta.Set(t.Context(), "a", "1"), "b", long)
	assert.Equal(t, map[string]string{"a": "1", "b": long}, allOf(full))
	assert.Equal(t, map[string]string{"b": long}, allOf(meta.Set(full, "a", "")))
	assert.Empty(t, warnings.String())

	assert.Equal(t, allOf(full), allOf(meta.Set(full, "c", "secret")))
	assert.Equal(t, map[string]string{"b": long}, allOf(meta.Set(full, "a", "12")), "the former value would name other work")
	assert.Equal(t, 2, strings.Count(warnings.String(), "left out"))
	assert.Contains(t, warnings.String(), "key=c")
	assert.NotContains(t, warnings.String(), "secret")
}

func TestAnyBytesSurviveBothEncodings(t *testing.T) {
	captureWarnings(t)
	for seed := range uint64(300) {
		random := rand.New(rand.NewPCG(seed, 0))
		text := func() string {
			data := make([]byte, 1+random.IntN(1+int(seed)%90))
			for i := range data {
				data[i] = byte(random.Uint32())
			}
			return string(data)
		}
		ctx, want, size := t.Context(), map[string]string{}, 0
		for range 80 {
			key, value := text(), text()
			if want[key] != "" {
				continue
			}
			ctx = meta.Set(ctx, key, value)
			fits := size+len(key)+len(value) <= meta.MaxBytes
			if fits && (len(want) < 16 || meta.Of(ctx).Get(key) != "") {
				want[key] = value
				size += len(key) + len(value)
			}
		}
		values := meta.Of(ctx)
		require.Equal(t, want, allOf(ctx), "seed %d", seed)
		require.LessOrEqual(t, len(meta.Stored(values)), meta.MaxStoredBytes, "seed %d", seed)
		require.Regexp(t, `^[!-~]*$`, meta.Stored(values), "seed %d", seed)
		stored, ok := meta.ParseStored(meta.Stored(values))
		require.True(t, ok && stored == values, "seed %d", seed)
		require.True(t, meta.ParseQuery(ctx, meta.Query(values), nil).Equal(values), "seed %d", seed)
	}
}

func TestStoredTextNeverChanges(t *testing.T) {
	short := meta.Set(meta.Set(t.Context(), "user", "a b&*"), "request", "r-7")
	assert.Equal(t, "request=r-7&user=a+b%26%2A", meta.Stored(meta.Of(short)))
	long := meta.Set(t.Context(), "k", strings.Repeat("\xff", 90))
	assert.Equal(t, "k=*"+strings.Repeat("_", 120), meta.Stored(meta.Of(long)))
}

func TestQueryKeepsWhatItCan(t *testing.T) {
	for query, c := range map[string]struct {
		want     string
		warnings int
	}{
		"":                                       {},
		"b=2&&a=1;x&b=3":                         {want: "a=1%3Bx&b=3"},
		"a=1&a=":                                 {},
		"a=*QQ":                                  {want: "a=%2AQQ"},
		"secret&a=%zz&%=1&b=2":                   {want: "b=2", warnings: 1},
		"a=" + strings.Repeat("x", 256) + "&b=2": {want: "b=2", warnings: 1},
	} {
		var lines bytes.Buffer
		values := meta.ParseQuery(t.Context(), query, slog.New(slog.NewTextHandler(&lines, nil)))
		assert.Equal(t, c.want, meta.Query(values), query)
		assert.Equal(t, c.warnings, strings.Count(lines.String(), "\n"), query)
		assert.NotContains(t, lines.String(), "secret")
	}
}

func TestPrintingAndEncodingRevealNothing(t *testing.T) {
	record := struct{ Meta meta.Values }{meta.Of(meta.Set(t.Context(), "request", "secret"))}
	var all bytes.Buffer
	fmt.Fprintf(&all, "%v %+v %#v %s", record, record, record, record)
	require.NoError(t, json.NewEncoder(&all).Encode(record))
	require.NoError(t, gob.NewEncoder(&all).Encode(record))
	assert.NotContains(t, all.String(), "secret")
}

func TestWorkWithoutValuesAllocatesNothing(t *testing.T) {
	ctx := t.Context()
	assert.Zero(t, testing.AllocsPerRun(10, func() { meta.Of(meta.Without(ctx)).Get("request") }))
}
