package main

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
)

// A cell returns the text of a figure. It fails if a result is missing.
type cell func(results) (string, error)

// A format writes a value with the digits that a measurement can be trusted for.
type format func(value float64) string

func decimals(n int) format {
	return func(value float64) string { return strconv.FormatFloat(value, 'f', n, 64) }
}

// formatRatio keeps two decimals where they decide who is ahead.
func formatRatio(value float64) string {
	if value < 3 {
		return decimals(2)(value)
	}
	return decimals(1)(value)
}

// formatAmount keeps at least two significant digits, and groups the thousands.
func formatAmount(value float64) string {
	switch {
	case value < 1:
		return decimals(2)(value)
	case value < 10:
		return decimals(1)(value)
	}
	text := decimals(0)(value)
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

// formatRate keeps only two significant digits.
func formatRate(value float64) string {
	unit := math.Pow(10, math.Floor(math.Log10(value))-1)
	return formatAmount(math.Round(value/unit) * unit)
}

// A value is a number that comes from the results. It fails if a result is missing.
type value func(results) (float64, error)

func medianOf(benchmarks, unit string) value {
	return pick(benchmarks, unit, func(sorted []float64) float64 { return sorted[len(sorted)/2] })
}

func largestOf(benchmarks, unit string) value { return pick(benchmarks, unit, slices.Max) }

func pick(benchmarks, unit string, choose func(sorted []float64) float64) value {
	return func(r results) (float64, error) {
		values, err := r.find(benchmarks, unit)
		if err != nil {
			return 0, err
		}
		return choose(values), nil
	}
}

func (v value) as(f format) cell {
	return func(r results) (string, error) {
		number, err := v(r)
		if err != nil {
			return "", err
		}
		return f(number), nil
	}
}

// quotient returns a cell with the ratio of two values.
func quotient(dividend, divisor value) cell {
	return func(r results) (string, error) {
		a, errOfDividend := dividend(r)
		b, errOfDivisor := divisor(r)
		return formatRatio(a / b), errors.Join(errOfDividend, errOfDivisor)
	}
}

// figure returns a cell with the median of a metric.
func figure(f format, benchmark, unit string) cell { return medianOf(benchmark, unit).as(f) }

func ratio(benchmark, unit string) cell  { return figure(formatRatio, benchmark, unit) }
func amount(benchmark, unit string) cell { return figure(formatAmount, benchmark, unit) }
func rate(benchmark, unit string) cell   { return figure(formatRate, benchmark, unit) }
func tenths(benchmark, unit string) cell { return figure(decimals(1), benchmark, unit) }
func whole(benchmark, unit string) cell  { return figure(decimals(0), benchmark, unit) }

// ratioWithRange returns a cell with the median and the range of a benchmark whose sides take turns.
func ratioWithRange(benchmark, unit string) cell {
	return text("%s (%s – %s)", ratio(benchmark, unit), ratio(benchmark, unit+"-min"), ratio(benchmark, unit+"-max"))
}

// divided is like amount, for a metric in a smaller unit than the page's.
func divided(by float64, benchmark, unit string) cell {
	return figure(func(value float64) string { return formatAmount(value / by) }, benchmark, unit)
}

// largest returns a cell with the largest value of all benchmarks that match.
func largest(f format, benchmarks, unit string) cell { return largestOf(benchmarks, unit).as(f) }

func largestRatio(benchmarks, unit string) cell  { return largest(formatRatio, benchmarks, unit) }
func largestAmount(benchmarks, unit string) cell { return largest(formatAmount, benchmarks, unit) }

// span returns a cell with the smallest and the largest value of some benchmarks.
func span(unit string, benchmarks ...string) cell {
	return func(r results) (string, error) {
		var all []float64
		for _, benchmark := range benchmarks {
			values, err := r.find(benchmark, unit)
			if err != nil {
				return "", err
			}
			all = append(all, values...)
		}
		return formatAmount(slices.Min(all)) + " – " + formatAmount(slices.Max(all)), nil
	}
}

// text returns a cell that puts other cells into a layout with a %s for each.
func text(layout string, cells ...cell) cell {
	return func(r results) (string, error) {
		var texts []any
		var failures error
		for _, c := range cells {
			text, err := c(r)
			texts = append(texts, text)
			failures = errors.Join(failures, err)
		}
		return fmt.Sprintf(layout, texts...), failures
	}
}
