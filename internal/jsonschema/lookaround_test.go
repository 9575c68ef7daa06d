package jsonschema_test

import (
	"math/rand/v2"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func withPattern(source string) string { return `{"pattern":` + strconv.Quote(source) + `}` }

func TestLookarounds(t *testing.T) {
	for source, texts := range map[string]struct{ right, wrong []string }{
		`^(?=.*\d)(?=.*[a-z]).{4,}$`: {[]string{"abc1", "1ääa"}, []string{"abcd", "1234", "a1"}},
		`^(?!\.)(?!.*\.\.)[a-z.]+$`:  {[]string{"a.b"}, []string{".a", "a..b"}},
		`^(?!^[-.]*$)-?\d*\.?\d*$`:   {[]string{"-1.5", ".5"}, []string{"", "-.", "1e3"}},
		`(?<=ä)b(?<!xäb)`:            {[]string{"äb", "xäbäb"}, []string{"b", "xäb"}},
		`^(?:(?!ab).)*$`:             {[]string{"", "ba", strings.Repeat("a", 200)}, []string{strings.Repeat("a", 200) + "b"}},
		`a(?=b(?!c)(?<=^ab))`:        {[]string{"ab", "abd"}, []string{"abc", "xab"}},
		`(?i)^(?=AB\b)`:              {[]string{"ab c"}, []string{"abc", "ba"}},
	} {
		f := store(t, withPattern(source))
		for _, text := range texts.right {
			f.check(t, strconv.Quote(text), true)
		}
		for _, text := range texts.wrong {
			f.check(t, strconv.Quote(text), false)
		}
	}
	names := store(t, `{"properties":{"x":true},"patternProperties":{"^(?!x)":{"const":1}},"additionalProperties":false}`)
	names.check(t, `{"a":1,"x":2}`, true)
	names.check(t, `{"a":2}`, false)
	names.check(t, `{"xa":1}`, false)
}

func TestPatternsThatOnlyResembleLookaroundsAreRefused(t *testing.T) {
	for _, source := range []string{`(?=a`, `(?=a)[(?=]`, `(?=a)\(?!`, `(?=a)(?P<countersignLookAhead>b)`, `(?=(a))\1`} {
		assert.Equal(t, "/pattern", refused(t, withPattern(source)).Pointer, source)
	}
}

// FuzzLookarounds uses that an assertion at the edge of a pattern can be written without one.
func FuzzLookarounds(f *testing.F) {
	for seed := range uint64(100) {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, seed uint64) {
		r := rand.New(rand.NewPCG(seed, 0))
		var body string
		for range 1 + r.IntN(4) {
			body += pick(r, "a", "ab", "ä", ".", "[^a]", "(a|bä)", "(?:a*b)", `\b`, "(?:^)", "(?:$)") + pick(r, "", "", "", "*", "?", "+?", "{2}", "|")
		}
		for source, plain := range map[string]string{
			`^(?=@)`: `^(?:@)`, `a(?=@)`: `a(?:@)`, `(?<=@)$`: `(?:@)$`, `^(?!(?!@))`: `^(?:@)`, `(?<!(?<!@))b`: `(?:@)b`, `(?=)(?:@)`: `@`,
		} {
			source = strings.Replace(source, "@", body, 1)
			s := compile(t, withPattern(source))
			oracle := regexp.MustCompile(strings.Replace(plain, "@", body, 1))
			for range 10 {
				var text string
				for range r.IntN(6) {
					text += pick(r, "a", "b", "ä", "\n")
				}
				require.Equal(t, oracle.MatchString(text), accepts(t, s, strconv.Quote(text)), "%s %q", source, text)
			}
		}
	})
}
