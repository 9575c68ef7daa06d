package main

import "slices"

const (
	longestBar = 124
	barHeight  = 14
	barPitch   = 19
)

// A barPanel has a figure of the page for countersign, for River, and for tuned River.
type barPanel struct {
	heading string
	figures []string
}

// chartPanels returns the figures of the README's own job, which has an id.
func chartPanels(p *page) ([]barPanel, error) {
	var panels []barPanel
	for _, c := range lifeCosts {
		found, err := p.findRow(steadyTable, c.label)
		if err != nil {
			return nil, err
		}
		panel := barPanel{heading: c.heading}
		for _, column := range steadyTable.columns {
			panel.figures = append(panel.figures, found.cell(column))
		}
		panels = append(panels, panel)
	}
	rates := barPanel{heading: "Messages per second at full speed (more is better)"}
	for _, r := range []row{ourFullRate, riverFullRate, bestFullRate} {
		found, err := p.findRow(fullTable, r.label)
		if err != nil {
			return nil, err
		}
		rates.figures = append(rates.figures, found.cell(withIDsColumn))
	}
	return append(panels, rates), nil
}

// drawChart returns the README's SVG document. Each panel has its own scale, and its bars begin at 0.
func drawChart(p *page) (string, error) {
	panels, err := chartPanels(p)
	if err != nil {
		return "", err
	}
	chart := newPicture(
		"The whole life of a message on Postgres: answered, its job with an id worked off, and pruned",
		"The cost of each message at 300 a second, where less is better. River has an extra table of message ids.",
		[]string{"countersign", "River with its defaults", "River, tuned"},
		30+3*barPitch,
	)
	for i, panel := range panels {
		left, top := chart.beginPanel(i, panel.heading)
		var values []float64
		for _, figure := range panel.figures {
			values = append(values, parseNumber(figure))
		}
		for series, value := range values {
			y := top + float64(series*barPitch)
			length := 0.0
			if value > 0 {
				length = longestBar * value / slices.Max(values)
				chart.drawRect(seriesClasses[series], left, y, length, barHeight)
			}
			chart.drawText("figure", left+length+6, y+barHeight-2, panel.figures[series])
		}
	}
	return chart.document(), nil
}
