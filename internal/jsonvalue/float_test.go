package jsonvalue_test

import (
	"bytes"
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/jsonvalue"
	"github.com/stretchr/testify/require"
)

func TestAmbiguousNumbersAgreeWithStrconv(t *testing.T) {
	numbers := []string{
		"0e-999", "-0.0e999", "1e99999999999999999999", "1e-9223372036854775808",
		"1.7976931348623157e308", "1.7976931348623158e308", "1.7976931348623159e308",
		"2.2250738585072014e-308", "2.2250738585072011e-308", "2.225073858507201e-308",
		"2.4703282292062327e-324", "2.4703282292062328e-324", "0." + strings.Repeat("0", 323) + "5",
	}
	halfway := new(big.Int).Lsh(big.NewInt(1<<54-1), 970) // between the greatest float64 and 2^1024
	below := new(big.Int).Sub(halfway, big.NewInt(1)).String()
	numbers = append(numbers, halfway.String(), "-"+halfway.String()+".1", below, below+".999", "0."+below+"e309", below+"0")
	for zeros := 790; zeros < 810; zeros++ {
		numbers = append(numbers, fmt.Sprintf("5%se-%d", strings.Repeat("0", zeros), 324+zeros))
	}
	random := rand.New(rand.NewPCG(1, 2))
	for exponent := -350; exponent <= 350; exponent++ {
		for _, digits := range []int64{1, -3, 5, 1 << 53, random.Int64N(1e16), random.Int64N(1e17), random.Int64()} {
			numbers = append(numbers, fmt.Sprintf("%de%d", digits, exponent))
		}
	}
	for range 1500 {
		subnormal := random.Uint64() >> (12 + random.IntN(52))
		finite := random.Uint64N(math.Float64bits(math.Inf(1)))
		for _, bits := range []uint64{subnormal, finite} {
			f := math.Float64frombits(bits)
			numbers = append(numbers, strconv.FormatFloat(f, 'e', -1, 64), strconv.FormatFloat(-f, 'E', random.IntN(18), 64))
		}
	}
	for _, number := range numbers {
		f, err := strconv.ParseFloat(number, 64)
		shortest := strconv.AppendFloat(nil, f, 'e', -1, 64)
		want := err == nil && bytes.Equal(jsonvalue.AppendNumber(nil, []byte(number)), jsonvalue.AppendNumber(nil, shortest))
		var tree jsonvalue.Tree
		require.NoError(t, tree.Parse([]byte(number), jsonvalue.Limits{}))
		require.Equal(t, err == nil, len(tree.Ambiguities(1)) == 0, number)
		require.Equal(t, want, jsonvalue.Fits64Bits([]byte(number)), number)
	}
}

func TestCostOfExtremeNumbers(t *testing.T) {
	for _, number := range []string{"5e-324", "1e99"} {
		checkCost(t, []byte("["+strings.Repeat(number+",", 20_000)+"0]"))
	}
	for _, start := range []string{"", "0.", "1e", "1e-"} {
		checkCost(t, []byte(start+strings.Repeat("7", 200_000)))
	}
}
