# .gitlab-ci.yml
# Masked variable of the project: TEMPS_TOKEN, from `temps tokens create ci --role deployer --project my-app`.
# If the project is new, run `temps projects create my-app` before that.
deploy:
  stage: deploy
  image: debian:12
  rules:
    - if: $CI_COMMIT_BRANCH == $CI_DEFAULT_BRANCH
  resource_group: production
  variables:
    PACKAGES: https://example.com/temps
    TEMPS_ENDPOINTS: n1.example.com:7400,n2.example.com:7400
  script:
    - apt-get update -q && apt-get install -q -y --no-install-recommends ca-certificates curl git
    - curl -fsSL "$PACKAGES/install.sh" | sh -s -- --client --prefix "$HOME/.local" "$PACKAGES"
    - export PATH="$HOME/.local/bin:$PATH"
    - temps deploy my-app . -e staging
    # Run your tests against staging here.
    - temps deploy my-app --from "$CI_COMMIT_SHA" -y
