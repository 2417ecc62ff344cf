"""Small tables, whose columns repeat a few cells."""

import csv

ROWS = 120
AGES = [40 + row * 7 % 31 for row in range(ROWS)]


def write_table(path, columns):
    """Write a CSV file, and return its data source."""
    with path.open("w", newline="", encoding="utf-8") as file:
        writer = csv.writer(file)
        writer.writerow(columns)
        for row in range(ROWS):
            writer.writerow(cells[row % len(cells)] for cells in columns.values())
    return f"csv:{path}"
