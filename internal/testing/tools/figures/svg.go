package main

import (
	"fmt"
	"html"
	"strings"
)

// The layout, in pixels. A picture has room for two rows of four panels.
const (
	pictureWidth = 800
	margin       = 16
	panelsTop    = 76
	panelsInRow  = 4
	panelPitch   = 194
)

// pictureStyle paints a background, because a page can be dark while the browser prefers light.
//
//nolint:misspell // CSS
const pictureStyle = `<style>
text { font: 13px -apple-system, "Segoe UI", Helvetica, Arial, sans-serif; fill: #1f2328 }
.title { font-size: 15px; font-weight: 600 }
.heading { font-weight: 600 }
.note { fill: #59636e }
.page { fill: #ffffff }
.shade { fill: #818b98; opacity: 0.2 }
.axis { stroke: #818b98 }
.first { color: #0b62c4 }
.second { color: #e8a33d }
.third { color: #818b98 }
.fourth { color: #1a7f37 }
rect.first, rect.second, rect.third, rect.fourth { fill: currentColor }
polyline { fill: none; stroke: currentColor; stroke-width: 1.5 }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 }
  .note { fill: #9198a1 }
  .page { fill: #0d1117 }
  .first { color: #4493f8 }
}
</style>
`

// seriesClasses give each bar or curve of a panel its colour.
var seriesClasses = []string{"first", "second", "third", "fourth"}

// A picture is the body of an SVG document.
type picture struct {
	strings.Builder
	title       string
	panelHeight int
}

// newPicture draws the title, a subtitle, and a legend with the names of the series.
func newPicture(title, subtitle string, series []string, panelHeight int) *picture {
	p := &picture{title: title, panelHeight: panelHeight}
	p.drawText("title", margin, 26, title)
	p.drawText("note", margin, 46, subtitle)
	for i, name := range series {
		left := float64(margin + i*panelPitch)
		p.drawRect(seriesClasses[i], left, 56, 12, 12)
		p.drawText("label", left+18, 67, name)
	}
	return p
}

// beginPanel draws the heading of a panel, and returns the corner below it.
func (p *picture) beginPanel(index int, heading string) (left, top float64) {
	left = float64(margin + index%panelsInRow*panelPitch)
	top = float64(panelsTop + index/panelsInRow*p.panelHeight)
	p.drawText("heading", left, top+22, heading)
	return left, top + 30
}

func (p *picture) drawText(class string, x, y float64, text string) {
	fmt.Fprintf(p, `<text class="%s" x="%.1f" y="%.1f">%s</text>`+"\n", class, x, y, html.EscapeString(text))
}

func (p *picture) drawRect(class string, x, y, width, height float64) {
	fmt.Fprintf(p, `<rect class="%s" x="%.1f" y="%.1f" width="%.1f" height="%.1f"/>`+"\n", class, x, y, width, height)
}

func (p *picture) document() string {
	const layout = `<svg xmlns="http://www.w3.org/2000/svg" width="%d" height="%d" viewBox="0 0 %[1]d %[2]d" role="img">
<title>%s</title>
%s<rect class="page" width="100%%" height="100%%" rx="6"/>
%s</svg>
`
	return fmt.Sprintf(layout, pictureWidth, panelsTop+2*p.panelHeight+margin/2, html.EscapeString(p.title), pictureStyle, p.String())
}
