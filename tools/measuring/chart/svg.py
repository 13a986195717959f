"""What the charts share."""


def text(x: float, y: float, content: str, attributes: str = "") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" {attributes}>{content}</text>'


def document(width: int, height: int, left: int, title: str, parts: list[str]) -> str:
    """The white ground keeps the chart legible on a dark page."""
    head = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" role="img"',
        ' font-family="sans-serif" font-size="13" fill="#374151">',
        f"<title>{title}</title>",
        f'<rect width="{width}" height="{height}" fill="#fff"/>',
        text(left, 24, title, 'font-size="16" font-weight="bold"'),
    ]
    return "\n".join([*head, *parts, "</svg>"])
