package main

import (
	"strings"
	"unicode/utf8"
)

// readableWidth is the width for tables with long text when the terminal's width is unknown.
const readableWidth = 120

// blankCell fills an unused cell in a continuation line of a wrapped row. An empty string would be printed as "-".
const blankCell = " "

// wrapTable wraps a table's cells at spaces and commas so that the table fits in width, if possible. It narrows the widest wrappable
// column first, and returns several lines for each wrapped row. Words are never split, because users copy them.
func wrapTable(head []string, rows [][]string, width int) [][]string {
	columns, least := columnWidths(head, rows)
	for tableWidth(columns) > width {
		widest := -1
		for i, w := range columns {
			if w > least[i] && (widest < 0 || w > columns[widest]) {
				widest = i
			}
		}
		if widest < 0 {
			break
		}
		columns[widest]--
	}
	var out [][]string
	for _, row := range rows {
		out = append(out, wrapRow(row, columns)...)
	}
	return out
}

// columnWidths returns each column's width without wrapping, and its minimum width with wrapping.
func columnWidths(head []string, rows [][]string) (whole, least []int) {
	whole, least = make([]int, len(head)), make([]int, len(head))
	for _, row := range append([][]string{head}, rows...) {
		for i, cell := range row {
			whole[i] = max(whole[i], utf8.RuneCountInString(cell))
			for _, part := range breakableParts(cell) {
				least[i] = max(least[i], utf8.RuneCountInString(strings.TrimSpace(part)))
			}
		}
	}
	return whole, least
}

// tableWidth returns the width of a table with two spaces between its columns.
func tableWidth(columns []int) int {
	sum := 2 * (len(columns) - 1)
	for _, w := range columns {
		sum += w
	}
	return sum
}

func wrapRow(row []string, columns []int) [][]string {
	var lines [][]string
	for i, cell := range row {
		for n, part := range wrapCell(cell, columns[i]) {
			if n == len(lines) {
				lines = append(lines, make([]string, len(row)))
				for j := range row {
					lines[n][j] = blankCell
				}
			}
			lines[n][i] = part
		}
	}
	return lines
}

// wrapCell wraps text to width. It returns at least one line.
func wrapCell(text string, width int) []string {
	if utf8.RuneCountInString(text) <= width {
		return []string{text}
	}
	var lines []string
	line := ""
	for _, part := range breakableParts(text) {
		if line != "" && utf8.RuneCountInString(line+strings.TrimSpace(part)) > width {
			lines, line = append(lines, strings.TrimSpace(line)), ""
		}
		line += part
	}
	return append(lines, strings.TrimSpace(line))
}

// breakableParts splits text after each space and comma, which is where it may be wrapped.
func breakableParts(text string) []string {
	var out []string
	for text != "" {
		end := strings.IndexAny(text, " ,") + 1
		if end == 0 {
			end = len(text)
		}
		out, text = append(out, text[:end]), text[end:]
	}
	return out
}
