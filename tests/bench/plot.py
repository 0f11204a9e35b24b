"""Draws the results of compare.py as the README's chart. A bar is a median, and a tick is one round.

Usage: plot.py RESULTS.json PICTURE.png

Requires matplotlib.
"""

import json
import statistics
import sys

import matplotlib.pyplot as plt

COLOURS = ["#1f5fa8", "#8fb8e8", "#777777"]


def main():
    with open(sys.argv[1]) as file:
        results = json.load(file)["rounds"]
    cases = list(results["Nethical"][0])
    figure, panels = plt.subplots(len(cases), 1, figsize=(8, 1.25 * len(cases)), layout="constrained")

    for case, panel in zip(cases, panels):
        systems = [name for name in results if case in results[name][0]]
        rounds = [[one[case] for one in results[name]] for name in systems]
        medians = [statistics.median(values) for values in rounds]
        labels = [f"{median:,.0f}/s" for median in medians]

        colours = dict(zip(results, COLOURS))
        panel.barh(systems, medians, color=[colours[name] for name in systems])
        for row, (values, label) in enumerate(zip(rounds, labels)):
            panel.plot(values, [row] * len(values), "k|", markersize=7)
            panel.annotate(label, (max(values), row), (6, 0), textcoords="offset points", va="center")
        panel.set_title(f"{case} (actions per second, higher is better)", loc="left", fontsize=10, fontweight="bold")
        panel.set_xlim(0, 1.2 * max(map(max, rounds)))
        panel.invert_yaxis()
        panel.spines[["top", "right"]].set_visible(False)
    figure.savefig(sys.argv[2], dpi=110)


if __name__ == "__main__":
    main()
