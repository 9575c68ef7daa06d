package main

import (
	"fmt"
	"slices"
	"strings"
)

// The edges of the plot, in pixels.
const plotLeft, plotRight, plotTop, plotBottom = 48, 730, 96, 336

// drawFleetChart returns an SVG document with throughput against pods. It leaves out cells that are not measured.
func drawFleetChart(p *page) (string, error) {
	chart := newPicture(
		"Throughput against pods, with a backlog of jobs",
		"The unit is the throughput of one pod that never waits for the database. More is better.",
		[]string{"Postgres, no limit", "River on Postgres, tuned", "Postgres, limit of 2,000", "MongoDB, no limit"},
		142,
	)
	drawFleetAxes(chart)
	for series, w := range []fleetWorkload{fleetJobs, fleetRiver, fleetLimit, fleetMongo} {
		found, err := p.findRow(backlogTable, w.label)
		if err != nil {
			return "", err
		}
		var points []string
		for i, pods := range fleetSizes {
			if share := parseNumber(found.cell(backlogTable.columns[i])); share > 0 { // a dash is not measured
				x, y := fleetPoint(pods, share)
				chart.drawRect(seriesClasses[series], x-3, y-3, 6, 6)
				points = append(points, fmt.Sprintf("%.1f,%.1f", x, y))
			}
		}
		fmt.Fprintf(chart, `<polyline class="%s" points="%s"/>`+"\n", seriesClasses[series], strings.Join(points, " "))
	}
	return chart.document(), nil
}

func drawFleetAxes(chart *picture) {
	fmt.Fprintf(chart, `<path class="axis" fill="none" d="M%d %dV%dH%d"/>`+"\n", plotLeft, plotTop, plotBottom, plotRight)
	fmt.Fprintf(chart, `<path class="axis" stroke-dasharray="2 5" d="M%d %dL%d %d"/>`+"\n", plotLeft, plotBottom, plotRight, plotTop)
	chart.drawText("note", plotRight+10, plotTop+4, "ideal")
	for i, pods := range fleetSizes {
		x, _ := fleetPoint(pods, 0)
		chart.drawText("note", x-18, plotBottom+18, backlogTable.columns[i])
	}
	for pods := 0; pods <= slices.Max(fleetSizes); pods += 8 {
		_, y := fleetPoint(pods, 1)
		fmt.Fprintf(chart, `<path class="axis" opacity="0.2" d="M%d %.1fH%d"/>`+"\n", plotLeft, y, plotRight)
		chart.drawText("note", margin+6, y+4, fmt.Sprint(pods))
	}
}

// fleetPoint returns the position of a fleet that reaches a share of its ideal throughput.
func fleetPoint(pods int, share float64) (x, y float64) {
	size := float64(pods) / float64(slices.Max(fleetSizes))
	return plotLeft + size*(plotRight-plotLeft), plotBottom - size*share*(plotBottom-plotTop)
}
