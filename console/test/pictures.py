"""Takes the screenshots of the README and the manual from a running demo. Start it with `pictures`."""

import time
from pathlib import Path

from page import Page
from store import served

IMAGES = Path(__file__).parents[2] / "docs/images"
# The charts show five minutes, which should not include the start of the demo or of the browser.
WARM_UP_SECONDS = 340


def save(page: Page, name: str, width: int, height: int) -> None:
    page.devtools("Emulation.setDeviceMetricsOverride", width=width, height=height, deviceScaleFactor=1, mobile=False)
    page.lacks(".skeleton")
    page.run("document.activeElement.blur(); scrollTo(0, 0)")
    (IMAGES / name).write_bytes(page.driver.get_screenshot_as_png())
    print(f"wrote {IMAGES / name}")


def main() -> None:
    with served("demo", "--sample", "--no-prompt") as url:
        page = Page()
        try:
            page.devtools("Emulation.setScrollbarsHidden", hidden=True)
            page.devtools("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": "light"}])
            print(f"running the demo for {WARM_UP_SECONDS} s to fill the charts", flush=True)
            time.sleep(WARM_UP_SECONDS)
            page.open(url, interval=1000)
            page.is_healthy()
            page.click("5 min")
            page.click("prefixes")
            page.wait("the busiest prefixes", lambda: page.rows("Busiest prefixes"))
            save(page, "console.png", 1440, 1238)
            save(page, "console-phone.png", 390, 844)
        finally:
            page.driver.quit()


if __name__ == "__main__":
    main()
