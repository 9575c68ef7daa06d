package jsonschema_test

import (
	"fmt"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/xeipuuv/gojsonschema"

	"github.com/countersign/countersign/internal/jsonschema"
)

func pick(r *rand.Rand, choices ...string) string { return choices[r.IntN(len(choices))] }

func accepts(t *testing.T, s *jsonschema.Schema, doc string) bool {
	found, err := s.Validate([]byte(doc))
	require.NoError(t, err, doc)
	return len(found) == 0
}

func TestNumbersAgreeWithMathBig(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	draw := func() (string, *big.Rat) {
		text := pick(r, "", "", "-") + pick(r, "0", "1", "3", "10", "15", "1024", "999999999999999999", "1180591620717411303424", "3541774862152233910272") +
			pick(r, "", "", ".0", ".5", ".50", ".024") + pick(r, "", "", "e1", "E-1", "e+03", "e69", "e70", "e-200")
		value, _ := new(big.Rat).SetString(text)
		return text, value
	}
	integer := compile(t, `{"type":"integer"}`)
	for range 200 {
		bound, b := draw()
		minimum := compile(t, `{"minimum":`+bound+`}`)
		multiple, err := jsonschema.Compile([]byte(`{"multipleOf":` + bound + `}`))
		require.Equal(t, b.Sign() > 0, err == nil, bound)
		require.Equal(t, b.IsInt(), accepts(t, integer, bound), bound)
		for range 100 {
			doc, v := draw()
			require.Equal(t, v.Cmp(b) >= 0, accepts(t, minimum, doc), "%s >= %s", doc, bound)
			if multiple != nil {
				require.Equal(t, v.Quo(v, b).IsInt(), accepts(t, multiple, doc), "%s / %s", doc, bound)
			}
		}
	}
}

func TestFormatsAgreeWithTheStandardLibrary(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	ipv4 := compile(t, `{"format":"ipv4"}`)
	ipv6 := compile(t, `{"format":"ipv6"}`)
	date := compile(t, `{"format":"date"}`)
	for range 20_000 {
		text := pick(r, "", "", "", ":", "::")
		for range r.IntN(10) {
			text += pick(r, "0:", "1:", "aF:", "0000:", "fff:", "12:", "9:", "b::", ":")
		}
		text += pick(r, "", "1", "00001", "g", "1%a", "1.2.3", "0.10.199.255", "1.2.3.256", "1.02.3.4", "1.2.3.4:1")
		address, _ := netip.ParseAddr(text)
		require.Equal(t, address.Is4(), accepts(t, ipv4, strconv.Quote(text)), text)
		require.Equal(t, address.Is6() && address.Zone() == "", accepts(t, ipv6, strconv.Quote(text)), text)

		text = fmt.Sprintf("%s-%02d-%02d", pick(r, "0000", "1900", "2000", "2023", "2024", "+024", "24"), r.IntN(14), r.IntN(41))
		_, err := time.Parse(time.DateOnly, text)
		require.Equal(t, err == nil, accepts(t, date, strconv.Quote(text)), text)
	}
}

// Older releases have checked stored schemas with gojsonschema, so both must take the same ones.
func TestMetaschemaAgreesWithGojsonschema(t *testing.T) {
	keywords := strings.Fields(`id $id $comment title default readOnly examples multipleOf maximum exclusiveMaximum minLength maxItems
		pattern additionalItems items uniqueItems contains required additionalProperties definitions properties patternProperties
		dependencies propertyNames const enum type format contentEncoding if then else allOf anyOf oneOf not unknown`)
	values := strings.Fields(`null true 0 -1 1.0 1.5 "" "string" "a\\b" "(" [] [1] [true] ["null"] ["a","a"] [{}] [{"type":1}]
		{} {"type":1} {"a":1} {"a":true} {"a":[]} {"a":["b"]} {"a":{}} {"a":{"not":1}}`)
	for _, draft := range []int{4, 6, 7} {
		url := fmt.Sprintf("http://json-schema.org/draft-0%d/schema", draft)
		meta, err := gojsonschema.NewSchema(gojsonschema.NewReferenceLoader(url)) // from memory
		require.NoError(t, err)
		for _, keyword := range keywords {
			for _, value := range values {
				schema := fmt.Sprintf(`{"$schema":%q,"items":{%q:%s}}`, url, keyword, value)
				want, err := meta.Validate(gojsonschema.NewStringLoader(schema))
				require.NoError(t, err)
				_, err = jsonschema.Compile([]byte(schema))
				assert.Equal(t, want.Valid(), err == nil, "%s: %v", schema, err)
			}
		}
	}
}
